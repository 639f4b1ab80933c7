"""The rule that puts every test into one of three rings, by its markers.

Ring 3 has `long` tests and the cases outside a `sample`. Of the others, ring 2 has `cluster` and `slow`
tests, unless they are marked `ring1` themselves. All the rest is ring 1.

Which cases are in a sample follows from the commit, so that all of them run over time. So does the order of
the tests in rotation, of which CI runs as many as it has time for (`tests/rotation.py`).
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Final

import pytest

SAMPLE_VARIABLE: Final = "ETCRAY_TEST_SAMPLE"

TIMING_SENSITIVE: Final = (
    "tests/benchmarks/laboratory/test_experiments_run.py",
    "tests/benchmarks/laboratory/test_several_nodes.py",
    "tests/benchmarks/laboratory/test_slowed.py",
    "tests/cluster/test_autoscaling.py",
    "tests/cluster/test_churn.py",
    "tests/cluster/test_crowded_ray.py",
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

ROTATING: Final = (
    "tests/benchmarks/",
    "tests/client/",
    "tests/cluster/test_autoscaling.py",
    "tests/cluster/test_cli_",
    "tests/cluster/test_client_libraries.py",
    "tests/cluster/test_crowded_ray.py",
    "tests/cluster/test_etc_files.py",
    "tests/cluster/test_etcdctl_cluster.py",
    "tests/cluster/test_full_disk.py",
    "tests/cluster/test_hosts.py",
    "tests/cluster/test_lost_nodes.py",
    "tests/cluster/test_membership.py",
    "tests/cluster/test_on_ray.py",
    "tests/cluster/test_ray_start.py",
    "tests/cluster/test_restart.py",
    "tests/cluster/test_scripts.py",
    "tests/cluster/test_settings.py",
    "tests/cluster/test_watch_guarantees.py",
    "tests/cluster/test_written.py",
    "tests/compiled/test_version.py",
    "tests/config/",
    "tests/crash_images/test_large_flush.py",
    "tests/differential/test_cluster_against_etcd.py",
    "tests/examples/",
    "tests/gateway/",
    "tests/history/",
    "tests/launching/test_detached_cluster.py",
    "tests/logs/",
    "tests/maps/",
    "tests/member/test_oversized.py",
    "tests/operations/migration/",
    "tests/simulation/test_mutants.py",
    "tests/storage/bbolt/",
    "tests/storage/kubernetes/",
    "tests/storage/query/",
    "tests/stress/",
    "tests/testing/test_project.py::test_a_type_checker",
    "tests/tidy/test_failures.py",
    "tests/tidy/test_rings.py",
    "tests/transport/",
)
"""The beginnings of the names of ring 2's tests in rotation. CI runs all others every time: among them are
those of consensus, the log and the tables, backups, failover and upgrades."""

ROTATING_LONG: Final = (
    "tests/benchmarks/laboratory/test_interrupted.py",
    "tests/cluster/test_etcdctl_kv.py",
    "tests/cluster/test_etcdctl_leases.py",
    "tests/cluster/test_etcdctl_txn.py",
    "tests/cluster/test_etcdctl_watch.py",
    "tests/cluster/test_history_copies.py",
    "tests/cluster/test_passive_listener.py",
    "tests/consistency/test_campaign.py",
    "tests/examples/test_one_cluster.py",
    "tests/examples/test_operations.py",
    "tests/simulation/",
    "tests/upgrade/test_rolling_upgrade.py",
    "tests/upgrade/test_stored_data.py",
)
"""The `long` tests in CI's slice of ring 3, which also has the cases outside of samples. Each takes at most
about three minutes, and needs only what `.ci/run` installs."""

_FILE_MARKER: Final = re.compile(r"^pytestmark = .*\bmark\.(slow|cluster|long)\b", re.MULTILINE)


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


def is_outside_ring1(file: Path) -> bool:
    """Whether the file's `pytestmark` keeps all its tests out of ring 1. The file is not imported, because it
    may need packages that the extra `test` lacks."""
    text = file.read_text()
    return bool(_FILE_MARKER.search(text)) and "mark.ring1" not in text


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
            if not marker or item.nodeid.startswith(ROTATING_LONG):
                item.add_marker(pytest.mark.rotating)
            if not with_third:
                # Ahead of the test's own `skipif`, whose reason CI would not expect.
                skip = pytest.mark.skipif(True, reason=f"needs --long: {reasons[item]}")
                item.add_marker(skip, append=False)
        elif not item.get_closest_marker("ring1"):
            is_second = item.get_closest_marker("cluster") or item.get_closest_marker("slow")
            item.add_marker(pytest.mark.ring2 if is_second else pytest.mark.ring1)
            if is_second and item.nodeid.startswith(ROTATING):
                item.add_marker(pytest.mark.rotating)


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
