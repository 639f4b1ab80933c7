"""The instrument for pauses, against servers whose pauses are known, on a virtual clock."""

import asyncio
import random

import pytest

from etcray_bench.load import availability, connection
from etcray_bench.load.availability import RESUME_SECONDS_MAX, WRITE, WRITE_TICK_SECONDS
from tests.benchmarks.load.stand_in import START, Loop, Server, measured

SECONDS = 3
MANNERS = ("holds", "drops", "refuses", "disconnects")


def pausing(begin, seconds, manner, service_seconds=0.001):
    cuts = (begin,) if manner == "disconnects" else ()
    return Server(10_000, service_seconds, pause=(begin, begin + seconds), manner=manner, cuts=cuts)


def probed(*servers):
    """The pause from the first second on, in a measurement that ends after SECONDS."""
    with asyncio.Runner(loop_factory=Loop) as runner, pytest.MonkeyPatch.context() as patch:
        loop = runner.get_loop()
        patch.setattr(connection, "perf_counter", loop.time)
        patch.setattr(availability, "perf_counter", loop.time)
        patch.setattr(availability, "connect", lambda endpoint: servers[int(endpoint)].connect(endpoint))
        probers = availability.write_probers([str(place) for place in range(len(servers))])
        tasks = [loop.create_task(one.run(place / len(probers))) for place, one in enumerate(probers)]

        def wait(seconds):
            loop.run_until_complete(asyncio.sleep(seconds))

        wait(SECONDS)
        (pause,) = availability.await_pauses([[one.served[WRITE] for one in probers]], START + 1, wait)
        assert not any(task.done() for task in tasks)
        return pause


@pytest.mark.parametrize("manner", MANNERS)
@pytest.mark.parametrize("seconds", [0.05, 0.24, 1.3, 4, 8])
def test_a_pause_is_measured_to_two_ticks_even_if_it_outlasts_the_measured_time(manner, seconds):
    begin = random.Random(f"{manner} {seconds}").uniform(1.1, SECONDS)
    pause = probed(pausing(begin, seconds, manner))
    assert pause.has_ended
    assert seconds <= pause.seconds <= seconds + 2.1 * WRITE_TICK_SECONDS
    assert pause.start - START == pytest.approx(begin, abs=2.1 * WRITE_TICK_SECONDS)


@pytest.mark.slow
@pytest.mark.parametrize("manner", MANNERS)
def test_a_pause_that_does_not_end_is_a_lower_bound(manner):
    figures = probed(pausing(2, 1_000, manner)).as_figure("pause_ms")
    assert figures == {"pause_ms_lower_bound": pytest.approx(1e3 * (1 + RESUME_SECONDS_MAX), abs=50)}


@pytest.mark.parametrize("endpoints", [1, 3, 16])
def test_endpoints_take_turns_and_latency_is_not_a_pause(endpoints):
    servers = [Server(1_000, 0.4) for _ in range(endpoints)]
    assert probed(*servers)[:2] == (pytest.approx(WRITE_TICK_SECONDS, rel=0.01), True)


def test_answers_to_earlier_probes_do_not_end_the_wait():
    assert probed(pausing(SECONDS - 0.1, 2, "drops", 0.5))[:2] == (pytest.approx(2, abs=0.045), True)


def test_the_endpoint_of_a_dead_member_does_not_count():
    pause = probed(pausing(2, 1_000, "disconnects"), pausing(2, 0.3, "drops"))
    assert pause[:2] == (pytest.approx(0.3, abs=0.045), True)


@pytest.mark.parametrize(("seconds", "is_cut_short"), [(0.5, False), (4, True)])
def test_a_plain_load_says_whether_its_longest_silence_has_ended(seconds, is_cut_short):
    assert measured(pausing(2, seconds, "holds", 0.01), clients=1).is_pause_cut_short == is_cut_short
