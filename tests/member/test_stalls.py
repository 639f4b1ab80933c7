"""A member stalls if, and only if, work waits while no thread is busy."""

import random
import threading
from types import SimpleNamespace

import pytest

from etcray.member.stalls import BUSY_BYTES, SAMPLES_PER_TIMEOUT, StallDetector
from etcray.member.work import Activity, Work
from etcray.support.process_usage import this_thread

TIMEOUT = SAMPLES_PER_TIMEOUT + 1
"""In samples: the first only sees that the work is due."""


def in_step(activity, cpu_seconds=0.0, io_bytes=0):
    """Its thread uses this much between two samples."""
    work, samples = Work(activity), iter(range(10**6))
    work.thread = SimpleNamespace(used=lambda: ((n := next(samples)) * cpu_seconds, n * io_bytes))
    return work


def samples_until_stall(detector, *works, late_seconds=0.0):
    return next((n for n in range(1, 1000) if detector.sample(works, late_seconds)), None)


@pytest.mark.parametrize("seed", range(20))
def test_the_one_work_that_stops_is_named_after_an_election_timeout(seed):
    rng = random.Random(seed)
    detector, works = StallDetector(rng.uniform(0.1, 5)), [Work(kind) for kind in list(Activity)[:7]]
    stuck, stops_at = rng.choice(works), rng.randrange(50)
    for sample in range(stops_at + 20):
        for work in works:
            if work is not stuck or sample <= stops_at:
                work.end()
        assert detector.sample(works) == (stuck.activity if sample + 1 >= stops_at + TIMEOUT else None)
    assert detector.sample([]) is None


@pytest.mark.parametrize("use", [(0.01, 0), (0.0, BUSY_BYTES)])
def test_a_long_step_is_no_stall_and_neither_is_waiting_for_it(use):
    works = in_step(Activity.LONG_JOB, *use), in_step(Activity.APPLY), in_step(Activity.REQUEST)
    assert samples_until_stall(StallDetector(0.6), *works) is None


def test_work_that_is_not_due_or_may_wait_for_another_member_is_no_stall():
    assert (
        samples_until_stall(StallDetector(0.6), Work(Activity.LOG, bool), in_step(Activity.LONG_JOB)) is None
    )


def test_the_cause_is_named_and_not_the_request_that_waits_for_it():
    detector, request, read = StallDetector(0.6), in_step(Activity.REQUEST), in_step(Activity.TABLES)
    detector.sample([request])
    assert [detector.sample([request, read]) for _ in range(4)] == [None, None, None, Activity.TABLES]


def test_a_starved_process_and_the_flusher_get_more_time():
    assert samples_until_stall(StallDetector(0.6), in_step(Activity.APPLY), late_seconds=9) >= 3 * TIMEOUT
    assert samples_until_stall(StallDetector(0.6), in_step(Activity.FLUSH)) > 30 * TIMEOUT


def test_a_disk_that_is_always_slow_stalls_once_and_is_forgotten_later():
    detector = StallDetector(0.6)
    for number in range(99):
        read = in_step(Activity.TABLES)
        verdicts = {detector.sample([read]) for _ in range(10)}
        assert verdicts == ({None} if number else {None, Activity.TABLES})
    assert samples_until_stall(detector) is None
    assert samples_until_stall(detector, in_step(Activity.TABLES)) == TIMEOUT


def test_the_usage_of_a_real_thread(tmp_path):
    before = this_thread().used()
    (tmp_path / "file").write_bytes(bytes(BUSY_BYTES))
    after, others = this_thread().used(), []
    assert after[0] > before[0]
    assert after[1] >= before[1] + BUSY_BYTES
    thread = threading.Thread(target=lambda: others.append(this_thread()))
    thread.start()
    thread.join()
    assert others[0].used()[1] < BUSY_BYTES
