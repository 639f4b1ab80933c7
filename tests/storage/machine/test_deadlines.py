"""Keys with deadlines, against a model that is a dictionary."""

import random

import pytest

from etcray_storage import errors
from etcray_storage.machine import leases
from etcray_storage.proto.rpc_pb2 import PutRequest, RangeRequest, RequestOp, TxnRequest
from etcray_storage.protocol import deadlines, versions
from etcray_storage.protocol.commands import CommandKind
from tests.storage.machine_driver import MachineDriver
from tests.suites import seeds


def stored(driver):
    return {pair.key: pair.lease for pair in driver.read(RangeRequest(key=b"\0", range_end=b"\0")).kvs}


def expire(driver):
    assert driver.apply_command(CommandKind.EXPIRE_KEYS, b"").errors == [0]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(8, long=100))
def test_exactly_the_longest_overdue_keys_are_deleted(seed, monkeypatch):
    monkeypatch.setattr(leases, "EXPIRED_KEYS_MAX", 3)
    rng, driver, model = random.Random(seed), MachineDriver(cache_bytes=64), {}
    driver.time_ms += 10**12
    granted = deadlines.at(driver.time_ms + 100)
    driver.grant(granted)
    for _ in range(300):
        key, draw = b"k%d" % rng.randrange(20), rng.random()
        if draw < 0.55:
            ttl = rng.randrange(0, 400, 50)
            lease = rng.choice(
                [0, granted, deadlines.of_ttl(ttl), deadlines.at(driver.time_ms // 100 * 100 + ttl)]
            )
            put = PutRequest(key=key, value=b"v" * 40, lease=lease)
            plain = TxnRequest(success=[RequestOp(request_put=put)])
            general = TxnRequest(
                success=[*plain.success, RequestOp(request_range={"key": key, "revision": 1})]
            )
            assert driver.answer(rng.choice([put, plain, general]))[0] == 0
            model[key] = deadlines.at(driver.time_ms + ttl) if deadlines.is_ttl(lease) else lease
            model[key] += deadlines.is_ttl(lease) and model[key] == granted
        elif draw < 0.6 and key in model:
            driver.put(key, b"w", ignore_lease=True)
        elif draw < 0.7:
            driver.delete(key)
            model.pop(key, None)
        elif draw < 0.75:
            driver.restart()
        else:
            driver.time_ms += rng.randrange(100)
            expire(driver)
            due = [(lease, key) for key, lease in model.items() if lease != granted]
            for _, key in sorted(one for one in due if deadlines.has_passed(one[0], driver.time_ms))[:3]:
                del model[key]
        assert stored(driver) == model
    assert driver.lease_ids() == [granted]


@pytest.mark.parametrize("lease", [deadlines.of_ttl(1_000), deadlines.at(10**12)])
def test_an_earlier_cluster_version_takes_them_for_unknown_leases(lease):
    driver = MachineDriver(version=versions.DEADLINES - 1)
    assert driver.error(PutRequest(key=b"k", lease=lease)) == errors.LEASE_NOT_FOUND.number


@pytest.mark.parametrize("lease", [-1, -(2**63), deadlines.of_ttl(0) - 1, deadlines.at(2**60) + 1])
def test_other_negative_numbers_are_leases(lease):
    driver = MachineDriver()
    assert driver.error(PutRequest(key=b"k", lease=lease)) == errors.LEASE_NOT_FOUND.number
    driver.grant(lease)
    driver.put(b"k", lease=lease)
    driver.restart()
    expire(driver)
    assert driver.time_to_live(lease).keys == [b"k"]
