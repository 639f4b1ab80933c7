"""The rule that puts every test into one of three rings, by its markers.

Ring 3 has `long` tests and the cases outside a `sample`. Of the others, ring 2 has `cluster` and `slow`
tests, unless they are marked `ring1` themselves. All the rest is ring 1.

Which cases are in a sample follows from the commit, so that all of them run over time.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Final

import pytest

SAMPLE_VARIABLE: Final = "ETCRAY_TEST_SAMPLE"

TIMING_SENSITIVE: Final = (
    "tests/cluster/test_churn.py",
    "tests/cluster/test_etc_files.py",
    "tests/cluster/test_failover.py",
    "tests/cluster/test_hosts.py",
    "tests/cluster/test_killed_and_restarted.py",
    "tests/cluster/test_lost_nodes.py",
    "tests/cluster/test_restart.py",
    "tests/cluster/test_watch_guarantees.py",
    "tests/cluster/test_written.py",
    "tests/consistency/test_campaign.py",
    "tests/stress/",
    "tests/upgrade/test_rolling_upgrade.py",
)
"""Files whose real clusters have to elect leaders or notice lost nodes in time, under load. By name, because
that is all that xdist's scheduler sees of a test."""


@cache
def sample_choice() -> int:
    """The variable, else a number from the commit; 0 outside of a checkout."""
    if given := os.environ.get(SAMPLE_VARIABLE):
        if not given.isdecimal():
            raise pytest.UsageError(f"{SAMPLE_VARIABLE} must be a whole number, not {given!r}")
        return int(given)
    root = Path(__file__).parents[1]
    if not (root / ".git").exists():
        return 0
    return int(subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=root)[:6], 16)


def every(step: int) -> slice:
    """For a test that samples a list itself: each `step`-th element, from the commit's choice on."""
    return slice(sample_choice() % step, None, step)


def assign(items: Sequence[pytest.Item], *, with_third: bool) -> None:
    """Without `with_third` the tests of ring 3 are skipped, so that a run lists them with their reasons."""
    reasons = _outside_of_samples(items)
    for item in items:
        if item.get_closest_marker("cluster") and item.nodeid.startswith(TIMING_SENSITIVE):
            item.add_marker(pytest.mark.timing)
        if marker := item.get_closest_marker("long"):
            reasons[item] = marker.args[0] if marker.args else "takes long"
        if item in reasons:
            item.add_marker(pytest.mark.ring3)
            if not with_third:
                # Ahead of the test's own `skipif`, whose reason CI would not expect.
                skip = pytest.mark.skipif(True, reason=f"needs --long: {reasons[item]}")
                item.add_marker(skip, append=False)
        elif not item.get_closest_marker("ring1"):
            is_second = item.get_closest_marker("cluster") or item.get_closest_marker("slow")
            item.add_marker(pytest.mark.ring2 if is_second else pytest.mark.ring1)


def _outside_of_samples(items: Sequence[pytest.Item]) -> dict[pytest.Item, str]:
    tests: dict[str, list[pytest.Item]] = {}
    for item in items:
        if item.get_closest_marker("sample"):
            tests.setdefault(item.nodeid.partition("[")[0], []).append(item)
    reasons = {}
    for name, cases in tests.items():
        count = min(cases[0].get_closest_marker("sample").args[0], len(cases))
        if count < 1:
            raise pytest.UsageError(f"{name}: a sample has at least one case; mark it `slow` or `long`")
        taken = {
            cases[(number * len(cases) // count + sample_choice()) % len(cases)] for number in range(count)
        }
        reasons |= {case: f"{count} of {len(cases)} cases run" for case in cases if case not in taken}
    return reasons
