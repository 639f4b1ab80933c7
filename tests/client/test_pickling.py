"""What can be passed to and from Ray tasks, and what says that it cannot."""

from __future__ import annotations

import enum
import importlib
import inspect
import pickle
import re
import time
from pathlib import Path

import pytest

from etcray.client import Client, LeaseLostError, Put
from etcray.client.core import gateways
from etcray.client.core.retry import EndpointRotation, Listing
from etcray.client.errors import Reach
from etcray_storage.errors import Code
from tests.client.conftest import Blocking, bare
from tests.gateway.serving import ServingGateway

ROOT = Path(__file__).parents[2]


def copy_of(thing):
    copy = pickle.loads(pickle.dumps(bare(thing)))
    return Blocking(copy, thing._loop) if isinstance(thing, Blocking) else copy


def exception_classes():
    defines_one = re.compile(r"^class \w+\(.*(Error|Exception|Fault|Warning)\b", re.MULTILINE)
    for package in ("actors/etcray", "storage/etcray_storage", "benchmarks/etcray_bench"):
        for path in sorted((ROOT / package).rglob("*.py")):
            if defines_one.search(path.read_text()):
                parts = path.relative_to((ROOT / package).parent).with_suffix("").parts
                module = importlib.import_module(".".join(parts).removesuffix(".__init__"))
                for _, kind in inspect.getmembers(module, inspect.isclass):
                    if issubclass(kind, BaseException) and kind.__module__ == module.__name__:
                        yield kind


def instance_of(kind):
    """With a value other than the default for every parameter."""
    if kind.__name__ == "CompactedError" and kind.__module__.startswith("etcray_storage"):
        return kind(3, 7)
    parameters = inspect.signature(kind.__init__).parameters.values()
    named = [one for one in list(parameters)[1:] if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]
    values = {"Code": Code.NOT_FOUND, "Reach": Reach.UNKNOWN, "int": 7, "bytes": b"q"}
    given = {
        one.name: not one.default if isinstance(one.default, bool) else values.get(one.annotation, one.name)
        for one in named
    }
    by_keyword = {one.name: given.pop(one.name) for one in named if one.kind is one.KEYWORD_ONLY}
    return kind(*(given.values() if named else ["it failed"]), **by_keyword)


@pytest.mark.slow
def test_every_exception_comes_out_of_a_task_as_it_was_raised():
    from ray.exceptions import RayError, RayTaskError

    kinds, broken = list(exception_classes()), {}
    assert len(kinds) > 60
    for kind in kinds:
        error = instance_of(kind)
        # A value that is set on the instance later must not be hidden by the class's default.
        defaults = [
            name
            for name, value in vars(kind).items()
            if not name.startswith("_") and isinstance(value, str | int | enum.Enum | None)
        ]
        try:
            assert not defaults
            copy = pickle.loads(pickle.dumps(error))
            assert (type(copy), str(copy), vars(copy)) == (kind, str(error), vars(error))
            raised = RayError.from_bytes(RayTaskError("task", "traceback", error).to_bytes())
            raised = raised.as_instanceof_cause()
            assert isinstance(raised, kind)
            assert {name: getattr(raised, name) for name in vars(error)} == vars(error)
        except Exception as problem:
            broken[f"{kind.__module__}.{kind.__name__}"] = repr(problem)
    assert not broken


def test_a_copy_of_a_lease_attaches_keys_renews_and_revokes(make_client, gateway):
    client = make_client(gateway.address)
    lease = client.lease(600)
    copy = copy_of(lease)
    assert (copy.id, copy.ttl) == (lease.id, 600)
    copy.check()
    client.put("leased", "1", lease=copy)
    assert copy.time_to_live(keys=True).keys == (b"leased",)
    copy.revoke()
    assert client.get("leased") is None
    with pytest.raises(LeaseLostError, match="is lost"):
        copy.keep_alive_once()
    assert copy_of(copy).lost.is_set()
    copy._client.close()


def test_a_copy_whose_deadline_has_passed_asks_the_server(make_client, gateway):
    lease = make_client(gateway.address).lease(600)
    bare(lease).deadline = time.monotonic() - 1  # as after a long wait for a worker
    for ask in ("time_to_live", "keep_alive"):
        copy = copy_of(lease)
        with pytest.raises(LeaseLostError, match=r"may have expired since it was copied: time_to_live\(\)"):
            copy.check()
        getattr(copy, ask)()
        copy.check()
        copy._client.close()


def test_what_stays_with_its_process_says_what_to_pass(make_client, gateway):
    client = make_client(gateway.address)
    with client.session() as session:
        with pytest.raises(TypeError, match=r"pass `session\.lease`"):
            copy_of(session)
        assert copy_of(session.lease).id == session.lease.id
    with client.lock("passed", ttl=600) as lock:
        with pytest.raises(TypeError, match=r"pass `lock\.fencing_token`, or `lock\.is_held`"):
            copy_of(lock)
        assert client.txn().compare(copy_of(lock.is_held)).then(Put("guarded", "1")).commit().succeeded
    with copy_of(lock) as again:
        assert again.fencing_token > 0
    again._client.close()
    with client.election("passed-election", ttl=600) as election:
        assert copy_of(election).name == "passed-election"
        election.campaign("me")
        with pytest.raises(TypeError, match=r"pass `election\.fencing_token`"):
            copy_of(election)
    with client.watch("passed") as watch, pytest.raises(TypeError, match="start_revision"):
        copy_of(watch)


def test_a_client_that_arrives_prefers_the_gateway_of_its_machine(monkeypatch):
    monkeypatch.setattr(gateways, "is_loopback", lambda host: False)  # so that the kernel is asked
    client = Client(["b.invalid:1", "https://127.0.0.1:1", "a.invalid:1"])  # it never connects
    assert copy_of(client).endpoints == ("https://127.0.0.1:1", "b.invalid:1", "a.invalid:1")


class Finder:
    endpoints = ()

    def __call__(self):
        return self.endpoints


def test_a_client_follows_gateways_to_addresses_that_it_never_had(make_client, gateway):
    finder = Finder()
    with ServingGateway() as first:
        client = make_client(first.address, timeout=60)
        bare(client)._follow(finder)
        client.get("a")
        finder.endpoints = [gateway.address]
    client.get("a")
    assert client.endpoints == (gateway.address,)


def test_a_new_listing_changes_the_endpoint_only_if_that_is_gone_or_a_local_one_has_come():
    source = gateways.Gateways(Finder())
    rotation = EndpointRotation(("a", "b"), source)
    for listing, current in (
        (Listing(("c", "a"), has_local=False), "a"),
        (Listing(("here", "c", "a"), has_local=True), "here"),
        (Listing(("c", "d"), has_local=False), "c"),
    ):
        source.newest = listing
        assert (rotation.current, rotation.endpoints) == (current, listing.endpoints)
