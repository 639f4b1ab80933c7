"""A Serve application whose tasks are running during each disruption. A program for `test_on_ray`: its
step `disrupt` is killed with all of Ray, and `check` checks what has become of every task."""

import asyncio
import json
import os
import signal
import sys
import time
from collections import Counter
from pathlib import Path

import ray
from ray import serve
from ray.serve.schema import TaskProcessorConfig
from ray.serve.task_consumer import instantiate_adapter_from_config, task_consumer, task_handler

from etcray import Cluster

ROUNDS = ("redeployment", "replica", "worker", "leader", "ray")
TASKS = 6
"""In each round. The first one always fails, and the last waits for a free slot."""
SLOTS = 4
OPTIONS = {"max_ongoing_requests": SLOTS, "health_check_period_s": 1, "ray_actor_options": {"num_cpus": 0}}
HERE = Path.cwd()
CONFIG = TaskProcessorConfig(
    queue_name="work",
    adapter="etcray.serve.TaskAdapter",
    adapter_config={"ttl": 5, "retry_delay": 0.1},
    max_retries=2,
    failed_task_queue_name="failed",
    unprocessable_task_queue_name="unprocessable",
)


class Old:
    @task_handler(name="job")
    def job(self, round_name, number):
        (HERE / f"{round_name}.{os.getpid()}.pid").touch()
        while not (HERE / f"{round_name}.open").exists():
            time.sleep(0.1)
        return 60 // number

    def end_worker(self):
        consumer = self._adapter._consumer
        consumer._loop.call_soon_threadsafe(consumer._worker._work.cancel)


class New(Old):
    @task_handler(name="added")
    def added(self):
        return "new"


def deploy(kind):
    consumer = task_consumer(task_processor_config=CONFIG)(kind)
    return serve.run(serve.deployment(consumer, name="Consumer", **OPTIONS).bind(), route_prefix=None)


def wait_for(condition, what):
    deadline = time.monotonic() + 90
    while not (found := condition()):
        assert time.monotonic() < deadline, what
        time.sleep(0.1)
    return found


def begin(tasks, round_name):
    """Returns the process of the replica, once all its slots are busy."""
    for number in range(TASKS):
        tasks.enqueue_task_sync("job", [round_name, number], task_id=f"{round_name}-{number}")
    wait_for(lambda: tasks.get_metrics_sync()["active"] == SLOTS, f"busy slots before: {round_name}")
    return int(wait_for(lambda: list(HERE.glob(f"{round_name}.*.pid")), "a call")[0].suffixes[0][1:])


def finish(queue, round_name):
    (HERE / f"{round_name}.open").touch()
    assert queue.join(90), f"{round_name}: {queue.stats()}"
    print("came through:", round_name, flush=True)


def disrupt(cluster, queue, tasks):
    deploy(Old)
    tasks.enqueue_task_sync("added", task_id="added")
    wait_for(lambda: queue.stats().delayed, "the old replica's refusal")
    begin(tasks, "redeployment")
    handle = deploy(New)
    finish(queue, "redeployment")

    begin(tasks, "worker")
    handle.end_worker.remote().result()
    finish(queue, "worker")

    os.kill(begin(tasks, "replica"), signal.SIGKILL)
    finish(queue, "replica")

    begin(tasks, "leader")
    leaders = wait_for(lambda: [one for one in cluster.status().members if one.role == "leader"], "a leader")
    os.kill(leaders[0].process_id, signal.SIGKILL)
    finish(queue, "leader")

    begin(tasks, "ray")
    print("ready to be killed", flush=True)
    signal.pause()


def check(kv, queue, tasks):
    deploy(New)
    finish(queue, "ray")
    expected = {f"{name}-{number}": 60 // number for name in ROUNDS for number in range(1, TASKS)}
    expected["added"] = "new"
    failing = sorted(f"{name}-0" for name in ROUNDS)
    assert {name: tasks.get_task_status_sync(name).result for name in expected} == expected
    assert {tasks.get_task_status_sync(name).status for name in failing} == {"FAILURE"}
    assert {queue.status(name).attempts for name in expected if name.startswith(("redeploy", "added"))} == {1}
    # They were not alone at their crashes, which therefore use no attempt.
    assert [queue.status(name).attempts for name in ("replica-1", "ray-1")] == [1, 1]
    assert sorted(message.value["args"][0] for message in kv.queue("failed").get_many()) == failing
    assert kv.queue("unprocessable").stats().ready == 0

    records, ends = queue._layout.records, Counter()
    kv.put(records + b"~", "{}")
    with kv.watch(records, prefix=True, start_revision=1) as events:
        for event in events:
            if (name := event.kv.key.removeprefix(records).decode()) == "~":
                break
            ends[name] += "state" in json.loads(event.kv.value)
    assert ends == dict.fromkeys([*expected, *failing], 1), ends
    print("every task has ended once")


def redeploy_coroutine(queue, tasks):
    class Waiting:
        def __init__(self):
            self.loop = asyncio.get_running_loop()

        @task_handler(name="job")
        async def job(self, round_name, _number):
            assert asyncio.get_running_loop() is self.loop
            (HERE / f"{round_name}.{os.getpid()}.pid").touch()
            while not (HERE / f"{round_name}.open").exists():
                await asyncio.sleep(0.1)
            return os.getpid()

    deploy(Waiting)
    old = begin(tasks, "coroutine")
    deploy(Waiting)
    finish(queue, "coroutine")
    found = [queue.status(f"coroutine-{number}") for number in range(TASKS)]
    assert {(one.state, one.attempts, one.result != old) for one in found} == {("done", 1, True)}, found


def mix_bad_items(queue):
    import bad_items  # the test has put it beside this program

    class Mixed:
        def reconfigure(self, config):
            self.model = bad_items.Model(config["places"])

        @task_handler(name="job")
        def job(self, *item):
            return self.model(item)

    options = {"ttl": 3, "time_limit": bad_items.TIME_LIMIT}
    config = CONFIG.model_copy(update={"adapter_config": options, "max_retries": 0})
    deployment = serve.deployment(task_consumer(task_processor_config=config)(Mixed), **OPTIONS)
    serve.run(deployment.options(user_config={"places": SLOTS}).bind(), route_prefix=None)
    items, tasks = bad_items.mixed(seed=1), instantiate_adapter_from_config(config)
    ids = [tasks.enqueue_task_sync("job", item).id for item in items]
    finish(queue, "bad items")
    found = [queue.status(one) for one in ids]
    expected = [("failed" if one is None else "done", one) for one in bad_items.expected(items)]
    assert [(one.state, one.result) for one in found] == expected, list(zip(items, found, strict=True))


if __name__ == "__main__":
    ray.init(include_dashboard=False)
    step = sys.argv[1]
    with Cluster.launch(
        nodes=3 if step in ("disrupt", "check") else 1, data_dir="data", history=False
    ) as cluster:
        serve.start(proxy_location="Disabled")
        kv, tasks = cluster.client(30), instantiate_adapter_from_config(CONFIG)
        if step == "disrupt":
            disrupt(cluster, kv.queue("work"), tasks)
        elif step == "check":
            check(kv, kv.queue("work"), tasks)
        elif step == "mix":
            mix_bad_items(kv.queue("work"))
        else:
            redeploy_coroutine(kv.queue("work"), tasks)
        serve.shutdown()
