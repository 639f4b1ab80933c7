"""A test does not depend on the user's shell, or on what earlier tests have left running or stored."""

from __future__ import annotations

import mmap
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.hosts import Hosts
from tests.this_process import memory_grows_by_less_than, open_files_in

MIB = 1 << 20

TESTS = """
import pytest

@pytest.fixture(scope="module")
def shared():
    files = []
    yield files
    assert all(file.exists() for file in files)
    assert "{fails}" != "teardown"

def test_writes(tmp_path, shared):
    shared.append(tmp_path / "{fails}.log")
    shared[0].touch()

def test_another():
    assert "{fails}" != "call"
"""


def test_memory_that_was_held_or_freed_before_the_block_does_not_count() -> None:
    held, freed = b"x" * (100 * MIB), b"y" * (100 * MIB)
    del freed
    with memory_grows_by_less_than(50):
        assert held


@pytest.mark.slow
def test_memory_that_is_freed_within_the_block_counts_also_below_an_earlier_peak() -> None:
    def touch(mib):
        with mmap.mmap(-1, mib * MIB) as pages:  # malloc could reuse pages that are resident already
            for _ in range(mib):
                pages.write(bytes(MIB))

    touch(200)
    with pytest.raises(AssertionError, match="grew by"), memory_grows_by_less_than(50):
        touch(100)


def test_only_the_open_files_of_the_directory_count(tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    with open(tmp_path / "log" / "inside", "w") as inside, open(tmp_path / "log-outside", "w"):
        assert open_files_in(tmp_path / "log") == [inside.name]
    assert open_files_in(tmp_path) == []


@pytest.mark.slow
def test_temporary_files_stay_only_if_a_test_of_their_file_has_failed(tmp_path: Path) -> None:
    for number, fails in enumerate(["nothing", "call", "nothing", "teardown", "nothing"]):
        (tmp_path / f"test_{number}.py").write_text(TESTS.format(fails=fails))
    command = [sys.executable, "-m", "pytest", "-p", "tests.temporary_files", "--basetemp=base"]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    run = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "1 failed, 9 passed, 1 error" in run.stdout, run
    left = [os.listdir(tmp_path / "base" / f"test_writes{number}") for number in range(5)]
    assert left == [[], ["call.log"], [], ["teardown.log"], []]


EXPORTED = ("ETCDCTL_ENDPOINTS", "ETCD_DATA_DIR", "ETCRAY_ENDPOINTS", "ETCRAY_NAME", "RAY_ADDRESS")


def test_no_variable_of_the_users_shell_is_set() -> None:
    assert not os.environ.keys() & EXPORTED


@pytest.mark.slow
def test_exported_variables_do_not_reach_a_test() -> None:
    command = [sys.executable, "-m", "pytest", f"{__file__}::test_no_variable_of_the_users_shell_is_set"]
    subprocess.run(command, env=os.environ | dict.fromkeys(EXPORTED, "exported"), check=True)


@pytest.mark.slow
def test_hosts_end_with_a_program_that_would_never_end() -> None:
    hosts = Hosts(1)
    try:
        program = hosts.start(1, "sh", "-c", "echo started; exec sleep infinity")
        hosts.running.append(program)
        assert program.stdout.readline() == "started\n"
    finally:
        hosts.end()
    assert program.stdout.closed
