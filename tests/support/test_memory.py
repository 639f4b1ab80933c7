"""The memory that is left, in the cgroup layouts of hosts and containers."""

from __future__ import annotations

import psutil
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.support.memory import free_memory

UNIT = 100 * 1024
V2 = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate"
V1 = "35 30 0:31 / /sys/fs/cgroup rw - cgroup cgroup rw,memory"
SIZES = st.integers(1, 10_000).map(lambda units: units * UNIT)


@settings(deadline=None, max_examples=50)
@given(st.booleans(), SIZES, st.lists(st.tuples(st.none() | SIZES, SIZES, SIZES), min_size=1, max_size=3))
def test_the_tightest_limit_counts_and_cached_files_are_free(tmp_path_factory, is_v2, available, groups):
    root, total = tmp_path_factory.mktemp("root"), 10_000 * UNIT
    directory, expected = root / "sys/fs/cgroup", available - total // 20
    for limit, held, cached in groups:
        directory.mkdir(parents=True)
        prefix = "" if is_v2 else "total_"
        names = ("max", "current") if is_v2 else ("limit_in_bytes", "usage_in_bytes")
        for name, size in zip(
            names, (limit or ("max" if is_v2 else 2**63 - 4096), held + cached), strict=True
        ):
            (directory / f"memory.{name}").write_text(f"{size}\n")
        (directory / "memory.stat").write_text(f"{prefix}active_file {cached - 1}\n{prefix}inactive_file 1\n")
        expected = min(expected, limit - limit // 20 - held) if limit else expected
        directory /= "a"
    own = "/" + "/".join("a" * (len(groups) - 1))
    (root / "proc/self").mkdir(parents=True)
    (root / "proc/meminfo").write_text(
        f"MemTotal: {total // 1024} kB\nMemAvailable: {available // 1024} kB\n"
    )
    (root / "proc/self/cgroup").write_text(f"0::{own}\n" if is_v2 else f"4:memory:{own}\n3:cpu:/\n")
    (root / "proc/self/mountinfo").write_text(f"{V2 if is_v2 else V1}\n")
    assert free_memory(root) == max(0, expected)


def test_it_is_known_here_and_unknown_without_the_files(tmp_path):
    assert 0 <= free_memory() < psutil.virtual_memory().total
    assert free_memory(tmp_path) is None
