"""The limiter's algorithm, against a list of all admissions."""

import random

import pytest

from etcray_storage import errors
from etcray_storage.proto.limiter_pb2 import AdmitRequest, AdmitResponse
from etcray_storage.proto.rpc_pb2 import RangeRequest
from etcray_storage.protocol import sliding_window
from etcray_storage.protocol.commands import CommandKind
from etcray_storage.protocol.sliding_window import ENTRIES_PER_PERIOD, decide
from tests.storage.machine_driver import MachineDriver
from tests.suites import seeds


@pytest.mark.parametrize("seed", seeds(30, long=500))
def test_no_period_has_more_than_the_rate_and_nobody_waits_without_need(seed):
    rng = random.Random(seed)
    rate, period = rng.choice([1, 3, 50, 10**6]), rng.choice([10, 1_000, 60_000])
    window, now, calls, last_turn = b"", 10**12, [], 0
    for _ in range(400):
        now += rng.choice([0, 0, 1, period // 40, period // 7, rng.randrange(2 * period) // rate])
        cost, slack = rng.choice([1, 1, rng.randint(1, rate)]), rng.choice([0, 0, rng.randrange(period)])
        patience = rng.choice([0, period // 2, 10 * period])
        request = AdmitRequest(rate=rate, period_ms=period, cost=cost, slack_ms=slack, patience_ms=patience)
        decision = decide(window, request, now)
        turn = now + decision.wait_ms
        assert turn >= last_turn
        assert cost + sum(units for free_at, units in calls if free_at > turn) <= rate
        if turn > max(now, last_turn):
            cell = period // ENTRIES_PER_PERIOD + 1
            assert cost + sum(units for free_at, units in calls if free_at + cell >= turn) > rate
        if decision.window:
            assert decision.wait_ms <= patience
            window, last_turn = decision.window, turn
            calls.append((turn + slack + period, cost))
            assert sliding_window.is_window(window)
            assert len(window) <= sliding_window.WINDOW_BYTES_MAX
            assert decision.idle_at_ms == max(free_at for free_at, _ in calls)
        else:
            assert decision.wait_ms > patience or decision.line_ms > sliding_window.LINE_MS_MAX


def test_a_clock_that_goes_back_neither_frees_units_nor_blocks_them_for_longer_than_a_period():
    request = AdmitRequest(rate=1, period_ms=1_000, cost=1)
    driver = MachineDriver()
    driver.time_ms += 10**12
    assert admit(driver, request).window
    driver.time_ms -= 10**9
    assert admit(driver, request).wait_ms == 1_000
    driver.time_ms += 1_000
    assert admit(driver, request).window


def admit(driver, request):
    request.key = b"k"
    answer = driver.apply_command(CommandKind.ADMIT, request.SerializeToString())
    response = AdmitResponse.FromString(answer.bodies[0])
    return decide(response.window, request, response.time_ms)


@pytest.mark.parametrize(
    "value", [b"7", b"[2,0,0,1,1]", b"[1,0,0]", b"[1,0,0,1]", b"[1,0,0,1,1]\n", b"x" * 5_000]
)
def test_another_value_stays_as_it_is(value):
    driver = MachineDriver()
    driver.put(b"k", value)
    request = AdmitRequest(key=b"k", rate=1, period_ms=10, cost=1)
    answer = driver.apply_command(CommandKind.ADMIT, request.SerializeToString())
    assert not sliding_window.is_window(AdmitResponse.FromString(answer.bodies[0]).window)
    assert driver.read(RangeRequest(key=b"k")).kvs[0].value == value


@pytest.mark.parametrize("field", ["rate", "period_ms", "cost", "slack_ms"])
@pytest.mark.parametrize("number", [-1, 2**62])
def test_a_number_out_of_range_is_refused(field, number):
    request = AdmitRequest(**{"key": b"k", "rate": 1, "period_ms": 10, "cost": 1, field: number})
    answer = MachineDriver().apply_command(CommandKind.ADMIT, request.SerializeToString())
    assert answer.errors == [errors.MALFORMED_REQUEST.number]
