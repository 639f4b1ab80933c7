"""The objects of Ray programs in a fixture: a release leaves them in use, and this version goes on."""

from __future__ import annotations

import datetime
import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

from etcray import Client, Cluster
from etcray.client import BarrierBrokenError, LockTimeoutError, Put
from etcray.maps import MapChangedError, MapError
from etcray_storage.protocol import deadlines

YEAR_SECONDS: Final = 365 * 86_400
LIFE_SECONDS: Final = 30 * YEAR_SECONDS
"""A lease begins anew whenever a fixture is opened, but a deadline does not, so it has to lie far ahead."""
PICKLED: Final = {"day": datetime.date(2020, 2, 29), "tags": {"a", "b"}, "pair": (1, b"\xff")}
ITEMS: Final = list(range(12))

RECORDING: Final = "RECORDING_A_RELEASE"
"""Set in the environment of the recorder's Ray. Results say by it who computed them."""

JOBS: Final = f"""
import os
import sys

SCALE = 3

def scaled(item):
    return item * SCALE

def finished(item):
    return [scaled(item), {RECORDING!r} in os.environ]

def pickled(item):
    return {{scaled(item)}}, {RECORDING!r} in os.environ

def interrupted(item):
    if item >= 7 and {RECORDING!r} in os.environ:
        sys.tracebacklimit = 0  # the stored failure names no file
        raise RuntimeError("interrupted")
    return finished(item)

def with_handles(item):
    return interrupted(item[0])

def in_files(item):
    return dict(zip(("scaled", "is_recorded"), interrupted(item)))
"""
"""A user's script. Each fixture has its own copy, because a job resumes only with the same functions."""


def _functions(script: str) -> dict[str, Callable[[int], Any]]:
    names: dict[str, Any] = {"__name__": "__main__"}
    exec(script, names)
    return names


def _client_with_password() -> Client:
    """It is never used, so it needs no server."""
    return Client("127.0.0.1:1", user="reader", password="a password")


def _items_with_handles() -> list[tuple[Any, ...]]:
    """The hashes of these items include the names of etcray's modules."""
    kv = _client_with_password()
    return [(item, Put("key", "value"), kv, kv.queue("items"), kv.counter("count")) for item in ITEMS]


def _map(cluster: Cluster, kv: Client, script: str, name: str, **options: Any) -> list[Any]:
    codec = "pickle" if name == "pickled" else "json"
    function = _functions(script)[name]
    items = _items_with_handles() if name == "with_handles" else ITEMS
    return cluster.map(
        function, items, name=name, codec=codec, client=kv, progress=False, max_tasks=1, **options
    )


def _write_maps(cluster: Cluster, kv: Client) -> int:
    """Returns how many results the interrupted job has."""
    assert RECORDING in os.environ
    _map(cluster, kv, JOBS, "finished")
    _map(cluster, kv, JOBS, "pickled")
    with pytest.raises(MapError, match="interrupted"):
        _map(cluster, kv, JOBS, "interrupted")
    return len(kv.get_prefix("/etcray/maps/interrupted/results/").kvs)


def _write_further(cluster: Cluster, kv: Client, directory: Path) -> None:
    """What only the fixtures from 7ee6ab99 on have."""
    for name, options in (("with_handles", {}), ("in_files", {"storage": directory / "results"})):
        with pytest.raises(MapError, match="interrupted"):
            _map(cluster, kv, JOBS, name, **options)
    assert kv.queue("crawled").put_new(["a", "b"]) == 2
    kv.dict("/pickled/", codec="pickle")["client"] = _client_with_password()


def _write_values(kv: Client) -> None:
    settings = kv.dict("/settings/")
    settings["model"] = {"name": "small", "layers": 4}
    settings.modify("model", lambda model: {**model, "layers": 8})
    settings["a/b ü"] = [1, None, 2.5]
    settings.set("maintenance", True, ttl=LIFE_SECONDS)
    kv.dict("/pickled/", codec="pickle")["value"] = PICKLED
    kv.counter("invoices/2020%").add(41)
    state = kv.state("account")
    state.load(default=0)
    state.save({"balance": 5})


def _write_queues(kv: Client, held: ExitStack) -> None:
    """Leaves an item in every state, singly and in packs."""
    queue = held.enter_context(kv.queue("thumbnails", ttl=YEAR_SECONDS, max_attempts=2))
    queue.put("poison")
    for _ in range(2):
        queue.get(timeout=30).nack("it failed", delay=0)
    queue.put("done")
    queue.get(timeout=30).ack()
    queue.put_many(["held 1", "held 2"])
    messages = queue.get_many(2, timeout=30)
    held.callback(messages.clear)  # a message that is dropped returns to the queue
    queue.put("retried")
    queue.get(timeout=30).nack("once", delay=0)
    queue.put("single")
    queue.put_many(["packed 1", "packed 2", "packed 3"])
    queue.put("delayed", delay=30 * YEAR_SECONDS)
    kv.queue("pickled", codec="pickle").put(PICKLED)


def _write_expiring(kv: Client) -> None:
    """With `_write_tasks`, this is what only the fixtures from 6536c051 on have. No limiter's window lasts
    long enough for a fixture; `test_deadlines_format` has their format."""
    kv.dict("/cache/").set("entry", 1, ttl=LIFE_SECONDS)
    kv.counter("hits", ttl=LIFE_SECONDS).add(2)


def _write_tasks(kv: Client) -> None:
    """Leaves a task in each state in which no worker has it."""
    with kv.queue("tasks", max_attempts=2, result_ttl=LIFE_SECONDS) as queue:
        queue.put("a", id="done")
        queue.get(timeout=30).ack(result={"words": 1})
        queue.put("b", id="failed")
        for _ in range(2):
            queue.get(timeout=30).nack("it failed", delay=0)
        assert queue.cancel(queue.put("c", id="cancelled"))
        queue.put("d", id="retried")
        queue.get(timeout=30).nack("once", delay=0)
        queue.put("e", id="urgent", priority=9)
        queue.put("f", id="delayed", delay=LIFE_SECONDS)


@contextmanager
def in_use(cluster: Cluster, kv: Client, directory: Path) -> Iterator[dict[str, Any]]:
    """Within the block a consumer has messages, and a lock and a permit are held. Yields what `check`
    needs."""
    results = _write_maps(cluster, kv)
    _write_further(cluster, kv, directory)
    _write_values(kv)
    _write_expiring(kv)
    _write_tasks(kv)
    kv.barrier("passed", parties=1).wait(timeout=30)
    with pytest.raises(BarrierBrokenError):
        kv.barrier("broken", parties=2).wait(timeout=0.1)
    before = set(kv.leases())
    with ExitStack() as held:
        _write_queues(kv, held)
        permit = held.enter_context(kv.semaphore("licence", permits=1, ttl=YEAR_SECONDS))
        held.enter_context(kv.lock("/locks/held", ttl=YEAR_SECONDS))
        yield {
            "script": JOBS,
            "python": sys.version_info[:2],
            "results": results,
            "has_further": True,
            "has_tasks": True,
            "holders": sorted(set(kv.leases()) - before),
            "fencing_token": permit.fencing_token,
        }


def check(cluster: Cluster, kv: Client, directory: Path, recorded: dict[str, Any]) -> None:
    _check_values(kv)
    _check_barriers(kv)
    stats = kv.queue("thumbnails").stats()
    assert (stats.ready, stats.delayed, stats.active, stats.dead, stats.consumers) == (5, 1, 2, 1, 1)
    with pytest.raises(LockTimeoutError):
        kv.semaphore("licence", permits=1).acquire(timeout=0.1)
    with pytest.raises(LockTimeoutError), kv.lock("/locks/held", timeout=0.1):
        pass
    for lease in recorded["holders"]:  # as if their time had run out
        kv.find_lease(lease).revoke()
    with kv.semaphore("licence", permits=1, timeout=30) as permit, kv.lock("/locks/held", timeout=30):
        assert permit.fencing_token > recorded["fencing_token"]
    _check_queues(kv)
    _check_maps(cluster, kv, recorded)
    if recorded.get("has_further"):
        _check_further(cluster, kv, directory, recorded)
    if recorded.get("has_tasks"):
        _check_expiring(kv)
        _check_tasks(kv)


def _check_values(kv: Client) -> None:
    assert kv.dict("/settings/").snapshot() == {
        "model": {"name": "small", "layers": 8},
        "a/b ü": [1, None, 2.5],
        "maintenance": True,
    }
    assert kv.dict("/pickled/", codec="pickle")["value"] == PICKLED
    assert kv.counter("invoices/2020%").add() == 42
    state = kv.state("account")
    assert state.load() == {"balance": 5}
    state.save({"balance": 6})


def _check_barriers(kv: Client) -> None:
    kv.barrier("passed", parties=1).wait(timeout=30)
    with pytest.raises(BarrierBrokenError):
        kv.barrier("broken", parties=2).wait()


def _check_queues(kv: Client) -> None:
    attempts = {"held 1": 2, "held 2": 2, "retried": 2, "single": 1}
    attempts |= {"packed 1": 1, "packed 2": 1, "packed 3": 1}
    with kv.queue("thumbnails") as queue:
        delivered = {}
        for _ in attempts:
            with queue.get(timeout=30) as message:
                delivered[message.value] = message.attempt
        assert delivered == attempts
        (dead,) = queue.dead_letters()
        assert (dead.value, dead.attempts, dead.error) == ("poison", 2, "it failed")
        stats = queue.stats()
        assert (stats.ready, stats.delayed, stats.active) == (0, 1, 0)
    with kv.queue("pickled", codec="pickle") as queue, queue.get(timeout=30) as message:
        assert message.value == PICKLED


def _check_expiring(kv: Client) -> None:
    assert kv.dict("/cache/").snapshot() == {"entry": 1}
    assert deadlines.is_deadline(kv.get("/cache/entry").lease)
    assert kv.counter("hits", ttl=LIFE_SECONDS).add() == 3


def _check_tasks(kv: Client) -> None:
    states = {"done": "done", "failed": "failed", "cancelled": "cancelled"}
    states |= dict.fromkeys(("retried", "urgent", "delayed"), "waiting")
    with kv.queue("tasks") as queue:
        assert {task: queue.status(task).state for task in states} == states
        assert queue.result("done", timeout=30) == {"words": 1}
        (dead,) = queue.dead_letters()
        assert (dead.value, dead.attempts, dead.error) == ("b", 2, "it failed")
        for task, value, attempt in (("urgent", "e", 1), ("retried", "d", 2)):
            message = queue.get(timeout=30)
            assert (message.id, message.value, message.attempt) == (task, value, attempt)
            message.ack(result=attempt)
            assert queue.result(task, timeout=30) == attempt


def _check_maps(cluster: Cluster, kv: Client, recorded: dict[str, Any]) -> None:
    """No result is discarded or computed again, and an edited function is noticed."""
    script, done = recorded["script"], recorded["results"]
    assert 0 < done < len(ITEMS)
    expected: dict[str, list[Any]] = {
        "finished": [[3 * item, True] for item in ITEMS],
        "pickled": [({3 * item}, True) for item in ITEMS],
        "interrupted": [[3 * item, item < done] for item in ITEMS],
    }
    for name, results in expected.items():
        stored = results[:done] if name == "interrupted" else results
        definition = json.loads(kv.get_prefix(f"/etcray/maps/{name}/job").kvs[0].value)
        is_read_only, has_older_hash = "format" not in definition, "hash_format" not in definition
        assert has_older_hash != recorded.get("has_further", False)
        if has_older_hash:
            for on_change in ("error", "restart", "keep") if is_read_only else ("error", "restart"):
                with pytest.raises(MapError, match="from an earlier release"):
                    _map(cluster, kv, script, name, on_change=on_change)
        assert list(cluster.map_results(name, codec=definition["codec"], client=kv)) == [*enumerate(stored)]
        if is_read_only:
            cluster.delete_map(name, client=kv)
            assert not kv.get_prefix(f"/etcray/maps/{name}/").kvs
            continue
        if has_older_hash or _has_other_python(recorded):
            assert _map(cluster, kv, script, name, on_change="keep") == results
        with pytest.raises(MapChangedError):
            _map(cluster, kv, script.replace("SCALE = 3", "SCALE = 4"), name)
        assert _map(cluster, kv, script, name) == results


def _has_other_python(recorded: dict[str, Any]) -> bool:
    """Another Python's bytecode is another function."""
    return tuple(recorded["python"]) != sys.version_info[:2]


def _check_further(cluster: Cluster, kv: Client, directory: Path, recorded: dict[str, Any]) -> None:
    assert kv.queue("crawled").put_new(["a", "b", "c"]) == 1
    assert repr(kv.dict("/pickled/", codec="pickle")["client"]) == repr(_client_with_password())
    script, done = recorded["script"], recorded["results"]
    options = {"on_change": "keep"} if _has_other_python(recorded) else {}
    resumed = [[3 * item, item < done] for item in ITEMS]
    assert _map(cluster, kv, script, "with_handles", **options) == resumed
    rows = _map(cluster, kv, script, "in_files", storage=directory / "results", **options)
    assert [list(row.values()) for row in rows] == resumed
