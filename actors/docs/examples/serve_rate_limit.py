"""Three Ray Serve replicas share an API that allows two calls at a time and ten a second.

Needs `pip install 'ray[serve]'`.
"""

import asyncio
import time

import ray
from ray import serve

from etcray import Cluster

CALLS_AT_ONCE = 2
CALLS_PER_SECOND = 10


@serve.deployment(num_replicas=3, ray_actor_options={"num_cpus": 0})
class Translator:
    def __init__(self, semaphore, calls):
        self.semaphore = semaphore
        self.calls = calls

    async def __call__(self, text):
        async with self.semaphore:  # if this replica dies, its permit returns after the TTL
            began = time.time()
            # Holding each permit for a minimum time turns the concurrency limit into a rate limit.
            answer, _ = await asyncio.gather(call_api(text), asyncio.sleep(CALLS_AT_ONCE / CALLS_PER_SECOND))
            ended = time.time()
        await self.calls.add()
        return answer, began, ended


async def call_api(text):
    await asyncio.sleep(0.05)  # the real request goes here
    return text.upper()


ray.init(include_dashboard=False)
with Cluster.launch(nodes=1, name="limits", listen="127.0.0.1:0", history=False) as cluster:
    kv = cluster.async_client()
    serve.start(proxy_location="Disabled")
    translator = serve.run(Translator.bind(kv.semaphore("api", CALLS_AT_ONCE), kv.counter("calls")))
    calls = [response.result() for response in [translator.remote(f"word {n}") for n in range(20)]]
    serve.shutdown()

    at_once = max(sum(began <= moment < ended for _, began, ended in calls) for _, moment, _ in calls)
    rate = len(calls) / (max(ended for *_, ended in calls) - min(began for _, began, _ in calls))
    with cluster.client() as blocking:
        print(f"{blocking.counter('calls').get()} calls, at most {at_once} at once, {rate:.1f} a second")
