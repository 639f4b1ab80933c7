"""A lease belongs to one holder of a lock or permit, whoever else has read its id."""

import random
import time
from contextlib import ExitStack

import pytest

from etcray.client import LockLostError, NotAnsweredError, UnavailableError
from etcray.client.core import calls
from etcray_storage.errors import Code
from etcray_storage.proto.rpc_pb2 import PutRequest

TTL = 3_600


@pytest.fixture(params=["lock", "permit"])
def hold(kv, request):
    return lambda name, ttl=TTL: kv.lock(name, ttl) if request.param == "lock" else kv.semaphore(name, 1, ttl)


def newest_lease(kv):
    return kv.get_prefix("", sort="create").kvs[-1].lease


def test_a_listed_lease_ends_with_its_holder_and_passes_to_no_other(kv, hold):
    draw, held, listed = random.Random(1), {}, []
    for _ in range(30):
        if (name := draw.choice("abc")) in held:
            stack, lease = held.pop(name)
            stack.close()
            assert lease not in kv.leases()
            assert kv.get(f"attached/{name}") is None
        else:
            (stack := ExitStack()).enter_context(hold(name))
            held[name] = stack, newest_lease(kv)
            listed.append(newest_lease(kv))
            request = PutRequest(key=f"attached/{name}".encode(), lease=listed[-1]).SerializeToString()
            kv._call(
                calls.PreparedCall("/etcdserverpb.KV/Put", request, bytes, writes=True)
            )  # as another process would
    for stack, _ in held.values():
        stack.close()
    assert len(set(listed)) == len(listed) >= 15


def test_a_loss_reaches_only_its_own_holder(kv, hold):
    with hold("a") as earlier:
        token, was_held = earlier.fencing_token, earlier.is_held
    with ExitStack() as losing:
        second = losing.enter_context(hold("a"))
        lease = newest_lease(kv)
        assert second.fencing_token > token
        assert not kv.txn().compare(was_held).commit().succeeded
        with hold("b") as other:
            kv._call(calls.revoke_lease(lease))  # as another process would
            with pytest.raises(LockLostError):
                losing.close()
            assert kv.txn().compare(other.is_held).commit().succeeded
    assert [one.lost.is_set() for one in (earlier, second, other)] == [False, True, False]


@pytest.mark.parametrize("failing", [1, 2], ids=["acquire", "release"])
def test_a_lease_is_revoked_although_a_request_had_no_answer(kv, hold, monkeypatch, failing):
    def call(request, real=kv._call, numbers=iter(range(100))):  # noqa: B008
        if next(numbers) == failing:
            raise NotAnsweredError(Code.UNAVAILABLE, "injected")
        return real(request)

    before = set(kv.leases())
    monkeypatch.setattr(kv, "_call", call)
    with hold("a"):
        pass
    assert set(kv.leases()) <= before


@pytest.mark.parametrize(("kind", "timeouts"), [("lock", 1), ("permit", 6)])
def test_an_unanswered_acquire_fails_in_time_and_does_not_block_the_next(kv, monkeypatch, kind, timeouts):
    def call_in_vain(call, real=kv._call):
        if call.method.endswith("LeaseGrant"):
            return real(call)
        if not waited:
            real(call)
        waited.append(min(kv.timeout, call.seconds_max))
        raise (NotAnsweredError if call.writes else UnavailableError)(Code.DEADLINE_EXCEEDED, "injected")

    waited, began = [], int(time.monotonic())
    kv._objects.clock = lambda: began + sum(waited)
    handle = kv.lock("a", 60, 0) if kind == "lock" else kv.semaphore("a", 1, 60, 0)
    with handle:
        pass
    with monkeypatch.context() as silence:
        silence.setattr(kv, "_call", call_in_vain)
        with pytest.raises(UnavailableError):
            handle.acquire()
    assert waited == [kv.timeout] * timeouts + [3]
    with handle:
        assert not kv._objects.receipts.unrevoked
