"""TTLs and limiters that are written while the replicated clock may be about to jump."""

import random

import pytest

from etcray_storage import errors
from etcray_storage.machine.leases import STAND_IN_MS
from etcray_storage.proto.limiter_pb2 import AdmitRequest, AdmitResponse
from etcray_storage.proto.rpc_pb2 import PutRequest
from etcray_storage.protocol import deadlines, sliding_window
from etcray_storage.protocol.commands import CommandKind, decode_batch, encode_lead_batch
from tests.storage.auth_driver import WRITE, AuthDriver
from tests.storage.machine.test_deadlines import expire, stored
from tests.storage.machine_driver import MachineDriver
from tests.suites import seeds

HOUR = 3_600_000


class Leader(MachineDriver):
    lead_ms = 0

    def apply_raw(self, batches, *kind):
        if not self.lead_ms:
            return super().apply_raw(batches, *kind)
        return super().apply_raw([encode_lead_batch(self.lead_ms), *batches], *kind)[1:]

    def end_step(self, *, stays):
        self.time_ms += self.lead_ms * stays
        self.lead_ms = 0


class LeaderWithUsers(Leader, AuthDriver):
    pass


@pytest.fixture
def driver():
    made = Leader()
    made.time_ms += 10**12
    return made


@pytest.mark.parametrize("seed", seeds(4, long=100))
def test_no_key_shares_a_lease_that_ends_at_another_time(driver, seed):
    rng, ttls = random.Random(seed), {}
    for number in range(150):
        driver.lead_ms = lead_ms = rng.choice([0, 0, 1_000, 2_000, -1_000])
        key, ttl_ms = b"%d" % number, rng.choice([1, 2, 3]) * 1000 + rng.choice([0, 0, -3])
        ttls[key] = -(-ttl_ms // 1000) if lead_ms else None
        assert driver.answer(PutRequest(key=key, lease=deadlines.of_ttl(ttl_ms)))[0] == 0
        late_ms = deadlines.time_ms_of(stored(driver)[key]) - driver.time_ms - max(lead_ms, 0) - ttl_ms
        assert 0 <= late_ms < STAND_IN_MS + 20
        if rng.random() < 0.02:
            driver.restart()
    leases = {key: driver.machine.leases.get(lease) for key, lease in stored(driver).items()}
    assert {key: lease and lease.ttl_seconds for key, lease in leases.items()} == ttls
    assert len(driver.lease_ids()) < 50
    driver.lead_ms = HOUR
    driver.end_step(stays=True)
    expire(driver)
    assert set(stored(driver)) == {key for key, ttl in ttls.items() if ttl}


@pytest.mark.parametrize("stays", [True, False])
@pytest.mark.parametrize("lead_ms", [5_000, HOUR, 1_000 * HOUR])
def test_a_limiter_stays_closed_for_its_period(driver, lead_ms, stays):
    def admits(period_ms):
        request = AdmitRequest(key=b"limit", rate=1, cost=1, period_ms=period_ms)
        body = driver.apply_command(CommandKind.ADMIT, request.SerializeToString()).bodies[0]
        response = AdmitResponse.FromString(body)
        return bool(sliding_window.decide(response.window, request, response.time_ms).window)

    driver.lead_ms = lead_ms
    assert [admits(20_000), admits(HOUR), admits(20_000)] == [True, True, False]
    driver.time_ms += 2_000
    driver.end_step(stays=stays)
    driver.restart()
    expire(driver)
    driver.time_ms += 17_000
    assert not admits(20_000)
    driver.time_ms += 1_500 + (5_000 if lead_ms == 5_000 and not stays else 0)
    assert [admits(20_000), admits(HOUR)] == [True, False]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_user_keeps_a_stand_in_that_another_has_joined(restarts):
    driver = LeaderWithUsers()
    for name in ("ann", "bob"):
        driver.add_role(name, (WRITE, name.encode(), b""))
        driver.add_user(name, name)
    assert driver.enable() == 0
    driver.time_ms, driver.lead_ms = 10**10 * STAND_IN_MS, HOUR
    ann, bob, ttl = driver.user("ann"), driver.user("bob"), deadlines.of_ttl(60_000)
    assert ann.send(PutRequest(key=b"ann", lease=ttl)) == 0
    ((stand_in, _),) = driver.machine.leases.items()
    assert bob.send(PutRequest(key=b"bob", lease=ttl)) == 0
    assert driver.machine.leases.key_count(stand_in) == 2
    if restarts:
        driver.restart()
    assert ann.send(PutRequest(key=b"ann", lease=stand_in)) == 0
    assert ann.send(PutRequest(key=b"bob", lease=stand_in)) == errors.PERMISSION_DENIED.number


def test_the_longest_ttl_needs_no_stand_in(driver):
    driver.lead_ms = HOUR
    assert driver.answer(PutRequest(key=b"k", lease=deadlines.of_ttl(deadlines.TIME_MS_MAX)))[0] == 0
    assert stored(driver) == {b"k": deadlines.at(deadlines.TIME_MS_MAX)}


def test_only_the_leader_notes_a_lead(driver):
    (request,) = decode_batch(encode_lead_batch(HOUR)).requests
    assert driver.apply_command(CommandKind.CLOCK_LEAD, request).errors == [errors.MALFORMED_REQUEST.number]


def test_the_stored_form_of_a_lead():
    assert encode_lead_batch(HOUR).hex() == "96000000c4012591c405ce0036ee80c2"
