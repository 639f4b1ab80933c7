"""Each kind of sickness in each role. The profile `sick` draws from the same matrix."""

import dataclasses

import pytest

from tests.simulation.profiles import profile_named
from tests.simulation.sickness import WHAT, WHO
from tests.simulation.simulation import run_seed
from tests.suites import seeds

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", seeds(1, long=8))
@pytest.mark.parametrize("what", WHAT)
@pytest.mark.parametrize("who", WHO)
def test_a_sick_member_costs_a_pause_and_no_lease(who, what, seed):
    counts = run_seed(seed, dataclasses.replace(profile_named("sick"), sick=((who,), (what,)))).counts
    if what == "hung_writes" or (who, what) == ("leader", "hung_reads"):
        assert counts["stalls named"]


def test_a_stuck_relay_thread_is_named():
    profile = dataclasses.replace(profile_named("sick"), seconds=22, sick=(("relay",), ("stuck_relay",)))
    assert run_seed(0, profile).counts["stuck threads"]
