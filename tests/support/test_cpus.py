"""The CPUs that a process may use, in the cgroup layouts of hosts and containers."""

from __future__ import annotations

import math
import os
import subprocess
import sys

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.support.cpus import usable_cpus

V2 = "30 24 0:26 {} /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate"
V1 = "35 30 0:31 {} /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct"
OTHERS = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n36 30 0:32 / /sys/fs/cgroup/cpuset rw - cgroup cgroup rw,cpuset"


@settings(deadline=None, max_examples=50)
@given(
    is_v2=st.booleans(),
    top=st.sampled_from(["/", "/docker/abc"]),
    quotas=st.lists(st.none() | st.integers(1_000, 2_000_000), min_size=1, max_size=4),
    period=st.sampled_from([10_000, 100_000]),
    allowed=st.integers(1, 64),
)
def test_the_lowest_limit_counts(tmp_path_factory, is_v2, top, quotas, period, allowed):
    """`top` is the cgroup that is mounted; `quotas` are its own and those of the nested ones."""
    root = tmp_path_factory.mktemp("root")
    directory = root / ("sys/fs/cgroup" if is_v2 else "sys/fs/cgroup/cpu,cpuacct")
    for quota in quotas:
        directory.mkdir(parents=True)
        if is_v2:
            (directory / "cpu.max").write_text(f"{quota or 'max'} {period}\n")
        else:
            (directory / "cpu.cfs_quota_us").write_text(f"{quota or -1}\n")
            (directory / "cpu.cfs_period_us").write_text(f"{period}\n")
        directory /= "a:b"
    own = os.path.join(top, *["a:b"] * (len(quotas) - 1))
    (root / "proc/self").mkdir(parents=True)
    groups = f"0::{own}\n" if is_v2 else f"4:cpu,cpuacct:{own}\n3:cpuset:/\n0::/\n"
    (root / "proc/self/cgroup").write_text(groups)
    (root / "proc/self/mountinfo").write_text(f"{OTHERS}\n{(V2 if is_v2 else V1).format(top)}\n")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "sched_getaffinity", lambda _: range(allowed))
        assert usable_cpus(root) == min([allowed, *(math.ceil(one / period) for one in quotas if one)])


def test_without_cgroups_the_affinity_counts(tmp_path):
    assert usable_cpus(tmp_path) == len(os.sched_getaffinity(0))


def test_a_process_that_is_pinned_to_one_cpu_has_one():
    program = (
        "import os; from etcray.support.cpus import usable_cpus;"
        "os.sched_setaffinity(0, [min(os.sched_getaffinity(0))]); print(usable_cpus())"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "1\n"
