"""Three Ray Serve replicas share an API that allows ten calls a second, and give each tenant a quota.

Needs `pip install 'ray[serve]'`.
"""

import asyncio
import math
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import ray
import requests
from ray import serve
from starlette.responses import Response

from etcray import Cluster

PORT = 8000


@serve.deployment(num_replicas=3, ray_actor_options={"num_cpus": 0})
class Translator:
    def __init__(self, kv):
        self.api = kv.limiter("api", rate=10, per=1)
        self.quota = kv.limiter("quota", rate=25, per=60)

    async def __call__(self, request):
        admission = await self.quota.try_acquire(request.query_params["tenant"])
        if not admission:
            return Response("quota exceeded", 429, {"Retry-After": str(math.ceil(admission.retry_after))})
        await self.api.acquire()  # waits for its turn; a call that then fails counts too
        return await call_api(request.query_params["text"])


async def call_api(text):
    await asyncio.sleep(0.05)  # the real request goes here
    return text.upper()


def ask(tenant):
    response = requests.get(f"http://127.0.0.1:{PORT}", {"tenant": tenant, "text": "word"}, timeout=60)
    if response.status_code == 429:
        print(f"{tenant} may retry after {response.headers['Retry-After']} s")
    return tenant, response.status_code


ray.init(include_dashboard=False)
with Cluster.launch(nodes=1, name="limits", listen="127.0.0.1:0", history=False) as cluster:
    serve.start(http_options={"host": "127.0.0.1", "port": PORT})
    serve.run(Translator.bind(cluster.async_client()))
    with ThreadPoolExecutor(15) as pool:
        answers = Counter(pool.map(ask, ["alice"] * 28 + ["bob"] * 10))
    serve.shutdown()

for (tenant, status), count in sorted(answers.items()):
    print(f"{tenant}: {count} responses with status {status}")
