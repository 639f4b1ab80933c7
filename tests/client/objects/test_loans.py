"""Locks and permits use leases again, and a program cannot tell."""

import time
from contextlib import ExitStack

import pytest

from etcray.client import LockLostError, NotAnsweredError, UnavailableError
from etcray.client.core import loans
from etcray_storage.errors import Code

TTL = 3_600


@pytest.fixture(autouse=True)
def spares(kv, monkeypatch):
    monkeypatch.setattr(loans, "REUSE_SECONDS", TTL)
    monkeypatch.setattr(loans, "USED_SECONDS_MAX", TTL / 20)
    kv._objects.receipts.spare_leases.clear()
    return kv._objects.receipts.spare_leases


@pytest.fixture(params=["lock", "permit"])
def hold(kv, request):
    return lambda name, ttl=TTL: kv.lock(name, ttl) if request.param == "lock" else kv.semaphore(name, 1, ttl)


def newest_lease(kv):
    return kv.get_prefix("", sort="create").kvs[-1].lease


def test_a_lease_that_the_program_has_asked_for_ends_with_its_lock(kv):
    for lease_of in (lambda lock: lock.place.lease_id, lambda lock: kv.get(lock.key).lease):
        with kv.lock("l", TTL) as lock:
            lease = lease_of(lock)
        assert lease not in kv.leases()


def test_a_key_that_the_program_has_attached_ends_with_the_holder(kv, hold):
    with hold("a"):
        kv.put("attached", "", lease=newest_lease(kv))
    assert not kv.get_prefix("")


def test_a_loss_reaches_only_its_own_holder(kv, hold):
    with hold("a") as earlier:
        lease, token, was_held = newest_lease(kv), earlier.fencing_token, earlier.is_held
    with ExitStack() as losing:
        second = losing.enter_context(hold("a"))
        assert (newest_lease(kv), second.fencing_token > token) == (lease, True)
        assert not kv.txn().compare(was_held).commit().succeeded
        with hold("b") as other:
            kv._call(loans.calls.revoke_lease(lease))  # as another process would
            with pytest.raises(LockLostError):
                losing.close()
            assert kv.txn().compare(other.is_held).commit().succeeded
    assert [one.lost.is_set() for one in (earlier, second, other)] == [False, True, False]


def test_a_spare_is_not_renewed_until_it_is_needed_and_is_replaced_if_it_is_gone(kv, hold, spares):
    with hold("a"):
        lease = newest_lease(kv)
    assert not kv._renewer.schedule
    spares[lease] = spares[lease]._replace(deadline=(now := time.monotonic()) + 0.94 * TTL)
    with hold("a"):
        assert [(one.id, one.deadline >= now + TTL) for one in kv._renewer.schedule.leases()] == [
            (lease, True)
        ]
    kv.find_lease(lease).revoke()
    with hold("a"):
        assert newest_lease(kv) != lease
    with hold("a", TTL - 1):
        assert kv.find_lease(newest_lease(kv)).ttl == TTL - 1


@pytest.mark.parametrize("failing", [0, 1], ids=["acquire", "release"])
def test_a_lease_is_revoked_if_a_request_may_still_arrive(kv, hold, spares, monkeypatch, failing):
    def call(request, real=kv._call, numbers=iter(range(100))):  # noqa: B008
        if next(numbers) == failing:
            raise NotAnsweredError(Code.UNAVAILABLE, "injected")
        return real(request)

    with hold("a"):
        lease = newest_lease(kv)
    monkeypatch.setattr(kv, "_call", call)
    with hold("a"):
        pass
    assert not spares
    assert lease not in kv.leases()


@pytest.mark.parametrize(
    ("limit", "value", "left"), [("SPARES_MAX", 1, 1), ("SPARE_TTL_MAX", 60, 0), ("REUSE_SECONDS", 0, 0)]
)
def test_leases_beyond_a_limit_are_revoked(kv, monkeypatch, limit, value, left):
    monkeypatch.setattr(loans, limit, value)
    before = set(kv.leases())
    with kv.lock("a", TTL), kv.lock("b", TTL), kv.semaphore("c", 1, TTL):
        pass
    assert len(set(kv.leases()) - before) == left


def test_a_lease_that_is_lent_again_is_renewed_after_a_third_of_its_ttl(kv, hold, spares):
    with hold("a"):
        lease = newest_lease(kv)
    spares[lease] = spares[lease]._replace(deadline=time.monotonic() + 0.99 * TTL)
    with hold("a"):
        (kept,) = kv._renewer.schedule.leases()
        assert kept.deadline - kept.renewal.next_renewal == pytest.approx(TTL * 2 / 3)


@pytest.mark.parametrize(("kind", "timeouts"), [("lock", 1), ("permit", 6)])
def test_an_unanswered_acquire_fails_in_time_and_does_not_block_the_next(kv, monkeypatch, kind, timeouts):
    def call_in_vain(call, real=kv._call):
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
