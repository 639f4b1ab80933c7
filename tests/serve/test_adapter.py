"""The adapter and the policy with Serve's classes, but without Ray's processes."""

import asyncio
import inspect
import subprocess
import sys
import threading
import time
from types import SimpleNamespace

import pytest

from etcray.client import BrokenProcessError, Client
from etcray.testing import LocalServer
from tests.serve import needs
from tests.waiting import wait_for, wait_for_async

pytestmark = [
    pytest.mark.long(part="ray-libraries"),
    needs.SERVE,
    pytest.mark.filterwarnings(r"ignore::DeprecationWarning:(ray|pydantic)\b"),
]


@pytest.fixture
def server():
    with LocalServer() as server:
        yield server


@pytest.fixture
def kv(server):
    with server.client() as kv:
        yield kv


def config_of(options, queue_name="work", **fields):
    from ray.serve.schema import TaskProcessorConfig

    return TaskProcessorConfig(
        queue_name=queue_name, adapter="etcray.serve.TaskAdapter", adapter_config=options, **fields
    )


@pytest.fixture
def adapter(server):
    """Makes adapters. One that is given handlers consumes."""
    from ray.serve.task_consumer import instantiate_adapter_from_config

    made = []

    def make(handlers=None, options=None, **fields):
        options = {"endpoints": server.endpoint, "retry_delay": 0.01, **(options or {})}
        made.append(one := instantiate_adapter_from_config(config_of(options, **fields)))
        for name, handler in (handlers or {}).items():
            one.register_task_handle(handler, name)
        if handlers is not None:
            one.start_consumer()
        return one

    yield make
    for one in made:
        one.stop_consumer(0)
        one.shutdown()


@pytest.fixture
def gate(adapter):
    yield (event := threading.Event())
    event.set()


def reaches(tasks, task_id, status):
    wait_for(lambda: tasks.get_task_status_sync(task_id).status == status, status, 20)
    return tasks.get_task_status_sync(task_id).result


def fail(*_, **__):
    raise ValueError("no")


def test_only_its_users_import_serve_and_nobody_imports_celery():
    program = (
        "import sys, etcray.cluster, etcray.client; assert 'ray.serve' not in sys.modules;"
        "import etcray.serve; assert not {'celery', 'ray.serve.task_processor'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_statuses_of_a_task(adapter, gate):
    producer = adapter()
    task = producer.enqueue_task_sync("add", [1], {"b": 2})
    assert task.status == producer.get_task_status_sync(task.id).status == "PENDING"
    assert producer.get_task_status_sync(task.id).created_at == pytest.approx(task.created_at, abs=10)
    assert (producer.get_metrics_sync()["ready"], producer.get_metrics_sync()["consumers"]) == (1, 0)
    adapter({"add": lambda a, b: gate.wait() and a + b})
    reaches(producer, task.id, "STARTED")
    gate.set()
    assert reaches(producer, task.id, "SUCCESS") == 3
    assert producer.get_task_status_sync("other").status == "UNKNOWN"
    assert not producer.cancel_task_sync(task.id)


def test_a_task_that_waits_for_its_retry_shows_the_error(adapter):
    tasks = adapter({"fail": fail}, {"retry_delay": 100})
    assert reaches(tasks, tasks.enqueue_task_sync("fail").id, "RETRY") == "ValueError: no"


def test_ids_priorities_delays_and_cancellation(adapter):
    producer, seen = adapter(options={"priority_order": "higher_first"}), []
    producer.enqueue_task_sync("note", ["later"], countdown=100)
    producer.enqueue_task_sync("note", ["low"], task_id="low")
    producer.enqueue_task_sync("note", ["high"], priority=9)
    assert producer.cancel_task_sync(producer.enqueue_task_sync("note", ["never"], task_id="never").id)
    assert producer.enqueue_task_sync("note", ["again"], task_id="low").status == "PENDING"
    assert producer.get_task_status_sync("never").status == "REVOKED"
    consumer = adapter()
    consumer.shutdown()
    consumer.initialize(1)
    consumer.register_task_handle(seen.append, "note")
    consumer.start_consumer()
    reaches(producer, "low", "SUCCESS")
    assert seen == ["high", "low"]
    assert producer.get_metrics_sync()["delayed"] == 1


@pytest.mark.parametrize(("max_retries", "calls"), [(0, 1), (2, 3), (None, 7)])
def test_max_retries(adapter, max_retries, calls):
    seen = []
    tasks = adapter({"try": lambda: seen.append(1) or len(seen) == 7 or fail()}, max_retries=max_retries)
    reaches(tasks, tasks.enqueue_task_sync("try").id, "SUCCESS" if max_retries is None else "FAILURE")
    assert len(seen) == calls


@pytest.mark.parametrize("cause", ["exception", "result", "time limit", "crash"])
def test_a_last_failure_and_its_report_are_one_transaction(adapter, server, kv, gate, cause):
    settings = {"max_retries": 0, "failed_task_queue_name": "failed"}
    producer = adapter(**settings)
    task = producer.enqueue_task_sync("job", ["x" * 900_000], {"b": 2})
    if cause == "crash":
        message = kv.queue("work", max_attempts=1).get()
        server.expire_lease(kv.get_prefix("/etcray/queues/work/consumers/").kvs[0].lease)
    else:
        handlers = {
            "exception": fail,
            "result": lambda *_, b: object(),
            "time limit": lambda *_, b: gate.wait(),
        }
        adapter({"job": handlers[cause]}, {"time_limit": 0.5}, **settings)
    error = reaches(producer, task.id, "FAILURE")
    (dead,), (ready,) = (kv.get_prefix(f"/etcray/queues/{path}/") for path in ("work/dead", "failed/ready"))
    assert dead.mod_revision == ready.mod_revision
    reports = []
    adapter({"job": lambda *report: reports.append(report)}, queue_name="failed")
    ((task_id, reported, args, kwargs, _),) = wait_for(lambda: reports)
    assert (task_id, reported, args[:4], kwargs) == (task.id, error, "['xx", "{'b': 2}")
    if cause == "crash":
        message._queue.close()


def test_unprocessable_tasks_are_not_retried(adapter, kv):
    names = {"failed_task_queue_name": "failed", "unprocessable_task_queue_name": "strange"}
    tasks = adapter({}, {"unknown_task_wait": 0.1}, max_retries=None, **names)
    tasks.enqueue_task_sync("typo", task_id="unknown")
    kv.queue("work").put(17, id="foreign")
    kv.queue("work", "pickle").put({1}, id="pickled")
    assert "no handler is named 'typo'" in reaches(tasks, "unknown", "FAILURE")
    assert "needs a name" in reaches(tasks, "foreign", "FAILURE")
    assert "CodecError" in reaches(tasks, "pickled", "FAILURE")
    with kv.queue("strange") as strange:
        ids = sorted(message.value["args"][1] for message in strange.get_many())
    assert ids == ["foreign", "pickled", "unknown"]
    assert kv.queue("failed").stats().ready == 0


def test_an_old_replica_leaves_a_new_task_to_the_new_replicas(adapter, kv):
    old = adapter({"old": fail}, max_retries=0, unprocessable_task_queue_name="strange")
    task = old.enqueue_task_sync("new")
    wait_for(lambda: old.get_metrics_sync()["delayed"])
    assert old.get_task_status_sync(task.id).status == "PENDING"
    old.stop_consumer()
    adapter({"new": lambda: "done"}, max_retries=0)
    assert reaches(old, task.id, "SUCCESS") == "done"
    assert kv.queue("work").status(task.id).attempts == 1


def test_coroutines_run_on_the_loop_of_the_replica_and_can_be_cancelled(adapter):
    async def main():
        loop, seen = asyncio.get_running_loop(), []

        async def hang():
            try:
                seen.append(asyncio.get_running_loop())
                await asyncio.Event().wait()
            finally:
                seen.append("cancelled")

        tasks = adapter({"hang": hang, "sleep": asyncio.sleep})
        task = await tasks.enqueue_task_async("hang")
        await wait_for_async(lambda: seen == [loop], "the call")
        assert await tasks.cancel_task_async(task.id)
        await wait_for_async(lambda: seen == [loop, "cancelled"], "the cancellation")
        assert (await tasks.get_task_status_async(task.id)).status == "REVOKED"
        task = await tasks.enqueue_task_async("sleep", [0, "result"], task_id="own")
        assert await asyncio.to_thread(reaches, tasks, "own", "SUCCESS") == "result"
        assert (await tasks.get_metrics_async())["active"] == 0
        assert [one["healthy"] for one in await tasks.health_check_async()] == [True, True]

    asyncio.run(main())


def test_a_coroutine_beyond_its_time_limit_keeps_its_slot(adapter):
    async def main():
        may_end = asyncio.Event()

        async def stubborn():
            try:
                await asyncio.Event().wait()
            finally:
                await may_end.wait()

        tasks = adapter({"stubborn": stubborn}, {"time_limit": 0.1}, max_retries=0)
        task = await tasks.enqueue_task_async("stubborn")
        await asyncio.to_thread(reaches, tasks, task.id, "FAILURE")
        assert len(tasks._consumer._worker._running) == 1
        may_end.set()
        await wait_for_async(lambda: not tasks._consumer._worker._running, "the free slot")

    asyncio.run(main())


def test_a_stop_on_the_loop_finishes_plain_tasks_and_releases_coroutines(adapter, kv):
    async def main():
        tasks = adapter({"plain": time.sleep, "coroutine": asyncio.sleep}, max_retries=0)
        tasks.enqueue_task_sync("coroutine", [100], task_id="coroutine")
        tasks.enqueue_task_sync("plain", [2], task_id="plain")
        await wait_for_async(lambda: tasks.get_metrics_sync()["active"] == 2, "both calls")
        await asyncio.sleep(0.2)
        began = time.monotonic()
        tasks.stop_consumer(60)
        assert time.monotonic() - began < 30

    asyncio.run(main())
    found = [kv.queue("work").status(name) for name in ("plain", "coroutine")]
    assert [(one.state, one.attempts) for one in found] == [("done", 1), ("waiting", 0)]


def test_stops_use_no_attempts(adapter, kv, gate):
    task = adapter().enqueue_task_sync("wait")
    for _ in range(3):
        tasks = adapter({"wait": gate.wait}, max_retries=0)
        reaches(tasks, task.id, "STARTED")
        tasks.stop_consumer(0.05)
        assert tasks.get_task_status_sync(task.id).status == "PENDING"


def test_the_order_of_priorities_is_never_guessed(adapter, kv):
    with pytest.raises(ValueError, match="priority_order"):
        adapter().enqueue_task_sync("job", priority=1)
    redis = adapter(options={"priority_order": "lower_first"})
    with pytest.raises(ValueError, match="not 10"):
        redis.enqueue_task_sync("job", priority=10)
    for priority in (9, 3, None, 0):
        redis.enqueue_task_sync("job", task_id=str(priority), priority=priority)
    with kv.queue("work") as queue:
        assert [queue.get().id for _ in range(4)] == ["None", "0", "3", "9"]


@pytest.fixture
def replica(kv, monkeypatch):
    """Starts a class as Serve does, up to `reconfigure`. The replica's `ends` has the reasons for its end."""
    from ray.serve.task_consumer import task_consumer

    made = []

    def make(kind, user_config=None):
        context = SimpleNamespace(_deployment_config=SimpleNamespace(user_config=user_config), rank=0)
        made.append(one := task_consumer(task_processor_config=config_of({"client": kv}))(kind)())
        one.ends = []
        monkeypatch.setattr("ray.serve.get_replica_context", lambda: context)
        monkeypatch.setattr("etcray.serve.replica.end", one.ends.append)
        one.initialize_callable(2)
        return one

    yield make
    for one in made:
        one._adapter.shutdown()


def deployment(job=lambda self: None, **methods):
    from ray.serve.task_consumer import task_handler

    return type("Deployment", (), {"job": task_handler(name="job")(job), **methods})


def configure(self, config):
    assert self._adapter._consumer.state == "prepared"
    self.tax = config["tax"]


async def configure_async(self, config):
    await asyncio.sleep(0)
    configure(self, config)


def configure_with_rank(self, config, rank=None):
    configure(self, config)


@pytest.mark.parametrize("own", [configure, configure_async, configure_with_rank])
def test_no_task_starts_before_reconfigure_has_succeeded(replica, own):
    one = replica(
        deployment(lambda self: self.tax, reconfigure=own), None if own is configure_with_rank else {}
    )
    task = one._adapter.enqueue_task_sync("job")
    assert inspect.signature(one.reconfigure) == inspect.signature(own.__get__(one))

    def reconfigure(config):
        return asyncio.run(one.reconfigure(config)) if own is configure_async else one.reconfigure(config)

    with pytest.raises(KeyError):
        reconfigure({})
    reconfigure({"tax": 20})
    assert reaches(one._adapter, task.id, "SUCCESS") == 20


def test_a_replica_without_user_config_starts_at_once_and_a_stopped_one_never(replica):
    kind = deployment(reconfigure=lambda self, config: None)
    at_once, stopped = replica(kind), replica(kind, {})
    stopped._adapter.stop_consumer()
    for one, state in ((at_once, "running"), (stopped, "stopped")):
        one.reconfigure({})
        assert one._adapter._consumer.state == state


def test_a_broken_process_ends_its_replica_without_a_check_on_the_loop(replica):
    def job(self):
        raise BrokenProcessError("the device is lost")

    one = replica(deployment(job))
    assert not hasattr(one, "check_health")
    one._adapter.enqueue_task_sync("job")
    (reason,) = wait_for(lambda: one.ends)
    assert "'work' is dead" in reason
    assert not one._adapter.health_check_sync()[1]["healthy"]


@pytest.mark.parametrize(
    ("options", "fields", "words"),
    [
        ({"broker_url": "redis://"}, {}, "'broker_url' does not apply"),
        ({"cluster": "other"}, {}, "'cluster' does not apply"),
        ({"client": None}, {}, "'endpoints' does not apply"),
        ({"priority_order": "redis"}, {}, "must be .lower_first"),
        ({"per": 5}, {}, "give rate= too"),
        ({"unknown_task_wait": -1}, {}, "at least 0"),
        ({}, {"max_retries": -1}, "at least 0"),
        ({}, {"failed_task_queue_name": "work"}, "its own failed tasks"),
    ],
)
def test_wrong_settings_are_refused(adapter, options, fields, words):
    with pytest.raises(RuntimeError, match=words):
        adapter(options=options, **fields)


@pytest.mark.parametrize("arguments", [{"expires": 5}, {"args": "text"}, {"kwargs": {1: 2}}])
def test_wrong_tasks_are_refused(adapter, arguments):
    with pytest.raises(TypeError):
        adapter().enqueue_task_sync("job", **arguments)


CONTEXT = SimpleNamespace(
    target_num_replicas=7, total_num_requests=0, config=SimpleNamespace(get_target_ongoing_requests=lambda: 2)
)


def test_the_policy_counts_ready_due_and_running_tasks(server, kv):
    from etcray.serve import QueuePolicy

    policy = QueuePolicy("work", 0.01, endpoints=server.endpoint)
    with kv.queue("work") as queue:
        queue.put("not due", 1000)
        wait_for(lambda: policy(CONTEXT)[0] == 0)
        queue.put("running")
        _held = queue.get()
        queue.put("ready")
        queue.put("due", 0.1)
        wait_for(lambda: policy(CONTEXT) == (1.5, {"tasks": 3}))
    policy._reader.join()
    policy._client.close()


def test_the_policy_neither_waits_nor_scales_while_the_store_hangs(server, gate, monkeypatch):
    from etcray.serve import QueuePolicy, scaling

    policy, calls = QueuePolicy("work", 0.05, endpoints=server.endpoint), []
    wait_for(lambda: policy(CONTEXT)[0] == 0)
    monkeypatch.setattr(scaling, "STALE_SECONDS", 0.1)
    monkeypatch.setattr(Client, "queue", lambda *_: calls.append(1) or (gate.wait() and fail()))
    wait_for(lambda: policy(CONTEXT)[0] == 7 and calls)
    assert len(calls) == 1
    monkeypatch.undo()
    gate.set()
    policy._reader.join()
    wait_for(lambda: policy(CONTEXT)[0] == 0 and policy._client)
    policy._reader.join()
    policy._client.close()
