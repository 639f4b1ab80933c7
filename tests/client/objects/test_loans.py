"""Locks and permits use leases again, and a program cannot tell."""

import time
from contextlib import ExitStack

import pytest

from etcray.client import LockLostError, NotAnsweredError
from etcray.client.core import loans
from etcray_storage.errors import Code

TTL = 3_600


@pytest.fixture(autouse=True)
def spares(kv, monkeypatch):
    monkeypatch.setattr(loans, "REUSE_SECONDS", TTL)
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
    spares[lease] = spares[lease]._replace(deadline=(now := time.monotonic()) + 0.8 * TTL)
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
