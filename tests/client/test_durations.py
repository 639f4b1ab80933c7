"""Every public parameter in seconds takes a `timedelta`, which then acts as its number of seconds."""

import ast
import inspect
import pickle
import re
import textwrap
from datetime import timedelta
from pathlib import Path

import pytest

import etcray
import etcray.client
import etcray.testing
from etcray.client import AsyncWorker, LockTimeoutError, ResultTimeoutError
from etcray.maps.calls import MapKeywords
from etcray.support.durations import lease_seconds, to_seconds

pytestmark = pytest.mark.slow

NAMES = re.compile(r"(^|_)(ttl|timeout|delay|seconds|interval|wait|per|grace|age|s)$|time_limit|staleness")
NOT_SECONDS = {"rate", "now"}
CONSTRUCTED = {"Client", "AsyncClient", "Worker", "AsyncWorker", "LocalServer"}
"""Programs get the other classes' instances from methods."""


def public_functions():
    from etcray.client.sync.keep_alive import Loss
    from etcray.maps.running.workers import Workers

    modules = (etcray, etcray.client, etcray.testing)
    exported = {getattr(module, name) for module in modules for name in module.__all__}
    for kind in {*filter(inspect.isclass, exported), Loss, Workers}:
        for name, function in inspect.getmembers(kind, inspect.isroutine):
            is_public = name[0] != "_" or (name == "__init__" and kind.__name__ in CONSTRUCTED)
            if is_public and (getattr(function, "__module__", None) or "").startswith("etcray"):
                yield kind, inspect.unwrap(function)


def durations_of(function):
    """A float counts as seconds unless it is listed, so that an unusual name is not missed."""
    for name, annotation in function.__annotations__.items():
        is_duration = NAMES.search(name) or re.search(r"\b(float|Seconds)\b", str(annotation))
        if is_duration and name not in ("return", *NOT_SECONDS) and annotation != "bool":
            yield name, annotation


def test_every_parameter_in_seconds_is_declared_to_take_a_timedelta():
    """mypy then rejects a body that uses the parameter as a number."""
    found = {
        (kind.__name__, function.__name__, name): annotation
        for kind, function in public_functions()
        for name, annotation in durations_of(function)
    }
    found |= {("MapKeywords", name): str(annotation) for name, annotation in durations_of(MapKeywords)}
    assert len(found) > 100
    assert [where for where, text in found.items() if not re.search("Seconds|timedelta", text)] == []


def test_so_is_every_parameter_of_serve():
    """Its source is read, because importing it needs Ray Serve."""
    found = {}
    for module in ("adapter", "scaling"):
        tree = ast.parse((Path(etcray.__file__).parent / "serve" / f"{module}.py").read_text())
        for node in ast.walk(tree):
            if isinstance(node, ast.arg) and node.annotation:
                found[node.arg, node.lineno] = ast.unparse(node.annotation)
    durations = [text for (name, _), text in found.items() if NAMES.search(name) or "float" in text]
    assert set(durations) == {"Seconds"}


def test_no_timedelta_hides_from_mypy_in_a_dictionary():
    for _, function in public_functions():
        if names := dict(durations_of(function)):
            for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function)))):
                if isinstance(node, ast.Dict):
                    assert not names.keys() & {getattr(value, "id", "") for value in node.values}, function


@pytest.mark.parametrize("seconds", [0, 1, 0.25, 1e-6, 86_400 * 400, -1.5])
def test_the_conversion_is_exact_and_leaves_numbers_alone(seconds):
    converted = to_seconds(timedelta(seconds=seconds))
    assert (converted, type(converted)) == (seconds, type(seconds))
    assert to_seconds(seconds) is seconds is lease_seconds(seconds)


def test_a_handle_pickles_as_it_does_with_numbers():
    def handles(kv, unit):
        return [
            type(kv)(kv.endpoints, unit(3)),
            kv.session(unit(5)),
            kv.lock("l", unit(5), unit(0.5)),
            kv.election("e", unit(5)),
            kv.counter("c", unit(60)),
            kv.limiter("r", 1, unit(3_600)),
            kv.semaphore("s", 1, unit(5), unit(0.5)),
            kv.barrier("b", 2, unit(5), unit(0.5)),
            kv.cached("/c/", max_staleness=unit(20)),
            kv.dict("/d/").cached(max_staleness=unit(20)),
            *(kv.queue("q", ttl=unit(5), retry_delay=unit(n), result_ttl=unit(604_800)) for n in (0, 1, 2.5)),
        ]

    for kv in (etcray.Client("127.0.0.1:1"), etcray.AsyncClient("127.0.0.1:1")):
        given = handles(kv, lambda seconds: timedelta(seconds=seconds))
        assert [*map(pickle.dumps, given)] == [*map(pickle.dumps, handles(kv, lambda seconds: seconds))]
        with pytest.raises(ValueError, match=r"whole seconds, not 1\.5"):
            kv.lock("l", timedelta(seconds=1.5))
        minute = timedelta(minutes=1)
        worker = AsyncWorker(kv.queue("q"), print, time_limit=minute, rate=1, per=minute, grace=minute)
        assert (worker._time_limit, worker._grace) == (60, 60)


def test_calls_wait_and_expire_as_with_numbers(local_server):
    hour, moment = timedelta(hours=1), timedelta(milliseconds=1)
    kv = local_server.client(timedelta(seconds=30))
    assert kv.lease(hour).ttl == 3_600
    kv.dict("/durations/").set("k", 1, ttl=hour)
    assert 3_000 < kv.find_lease(kv.get("/durations/k").lease).time_to_live().ttl <= 3_600
    with kv.lock("durations") as lock, kv.semaphore("durations", 1), kv.watch("nothing") as watch:
        assert not lock.lost.wait(moment)
        assert not kv.lock("durations").acquire(moment)
        assert watch.next_batch(moment) is None
        with pytest.raises(LockTimeoutError):
            kv.semaphore("durations", 1).acquire(moment)
    with kv.queue("durations") as queue:
        queue.put(0, hour, id="late")
        queue.put_many([1, 2])
        first, second = queue.get(hour), queue.get(hour)
        first.nack(delay=hour)
        second.release(hour)
        assert (queue.get(moment), queue.get_many(1, moment), queue.join(moment)) == (None, [], False)
        assert queue.stats().delayed == 3
        with pytest.raises(ResultTimeoutError):
            queue.result("late", moment)
