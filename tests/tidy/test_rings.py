"""Every test is in exactly one ring, and what a run leaves out is listed."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests import costs, long_parts, rings

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

CONFTEST = """
import pytest
from tests import rings

@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    rings.assign(items, with_third=False)
    for item in items:
        print("placed", item.name, *sorted(one.name for one in item.iter_markers() if "ring" in one.name))
"""

TESTS = """
from pytest import mark

def test_plain(): pass
@mark.slow
def test_slow(): pass
@mark.cluster
def test_cluster(): pass
@mark.cluster
@mark.ring1
def test_chosen(): pass
@mark.cluster
@mark.long("a campaign")
def test_long(): pass
@mark.sample(1)
@mark.parametrize("case", "ab")
def test_sampled(case): pass
"""


def run(directory: Path, tests: str, *options: str, **environment: str) -> subprocess.CompletedProcess[str]:
    (directory / "conftest.py").write_text(CONFTEST)
    (directory / "test_some.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "-s", "-c", ROOT / "pyproject.toml", "--rootdir", directory]
    variables = {**os.environ, rings.SAMPLE_VARIABLE: "0", **environment}
    return subprocess.run(
        [*command, *options, directory], cwd=ROOT, env=variables, capture_output=True, text=True, check=False
    )


def test_markers_choose_the_ring_and_the_third_is_listed(tmp_path: Path) -> None:
    said = run(tmp_path, TESTS).stdout
    assert dict(re.findall(r"placed test_(\S+) (.*)", said)) == {
        "plain": "ring1",
        "slow": "ring2",
        "cluster": "ring2",
        "chosen": "ring1",
        "long": "ring3",
        "sampled[a]": "ring1",
        "sampled[b]": "ring3",
    }
    for text in ("5 passed, 2 skipped", "needs --long: a campaign", "needs --long: 1 of 2 cases run"):
        assert text in said


def test_an_empty_sample_is_refused(tmp_path: Path) -> None:
    done = run(tmp_path, TESTS.replace("sample(1)", f"sample({0})"))
    assert done.returncode != 0
    assert "test_sampled: a sample has at least one case" in done.stderr


def test_the_next_choice_takes_the_other_case_and_an_unexpected_skip_fails(tmp_path: Path) -> None:
    tests = TESTS + '@mark.skip(reason="no such program")\ndef test_lacking(): pass\n'
    said = run(tmp_path, tests, "-p", "tests.skips", ETCRAY_TEST_SAMPLE="1", ETCRAY_TEST_NO_SKIPS="1").stdout
    assert re.findall(r"placed test_sampled(\S+) (.*)", said) == [("[a]", "ring3"), ("[b]", "ring1")]
    assert "unexpected skip (ETCRAY_TEST_NO_SKIPS=1): no such program" in said
    assert "5 passed, 2 skipped, 1 error" in said


def test_the_lists_of_tests_name_what_exists() -> None:
    names = [f"tests/{name}" for names in long_parts.PARTS.values() for name in names]
    for name in (*names, *rings.TIMING_SENSITIVE, *rings.ROTATING, *rings.ROTATING_LONG):
        file, _, test = name.partition("::")
        assert list(ROOT.glob(f"{file.rstrip('/')}*")), name
        assert not test or f"def {test}" in (ROOT / file).read_text(), name


@pytest.mark.parametrize(
    ("text", "is_outside"),
    [
        ("pytestmark = pytest.mark.slow", True),
        ("import pytest\npytestmark = [pytest.mark.timeout(9), pytest.mark.cluster]", True),
        ("pytestmark = [pytest.mark.cluster, pytest.mark.ring1]", False),
        ("pytestmark = pytest.mark.slow\n@pytest.mark.ring1\ndef test(): pass", False),
        ("pytestmark = pytest.mark.sample(1)\n@pytest.mark.slow\ndef test(): pass", False),
        ("class TestSome:\n    pytestmark = pytest.mark.slow", False),
    ],
)
def test_ring_1_imports_every_file_that_may_have_one_of_its_tests(
    tmp_path: Path, text: str, is_outside: bool
) -> None:
    (tmp_path / "test_some.py").write_text(text)
    assert rings.is_outside_ring1(tmp_path / "test_some.py") is is_outside


def test_rotation_runs_the_others_first_and_stops_when_the_time_is_up(tmp_path: Path) -> None:
    (folder := tmp_path / rings.ROTATING[0]).mkdir(parents=True)
    for number in range(6):
        (folder / f"test_{number}.py").write_text(
            f"import pytest\n@pytest.mark.slow\ndef test_{number}(): pass"
        )

    def ran(choice: int, *options: str) -> list[str]:
        always = "import pytest\n@pytest.mark.slow\ndef test_always(): pass"
        plugins = ("-p", "tests.rotation", "-p", "tests.skips")
        variables = {rings.SAMPLE_VARIABLE: str(choice), "ETCRAY_TEST_NO_SKIPS": "1"}
        done = run(tmp_path, always, "-v", *plugins, *options, **variables)
        assert done.returncode == 0, done.stdout
        passed = re.findall(r"::test_(\w+) PASSED", done.stdout)
        assert f"{len(passed) - 1} of 6 tests in rotation ran" in done.stdout
        assert f"{rings.SAMPLE_VARIABLE}={choice} repeats" in done.stdout
        return passed

    whole = ran(1, "--rotate=0", "--rotate-until=1e12")
    assert (whole[0], sorted(whole[1:])) == ("always", list("012345"))
    assert ran(1, "--rotate=0") == whole[:2]
    other = ran(2, "--rotate=1000")
    assert sorted(other) == sorted(whole)
    assert other != whole


ORPHAN = """
import subprocess, sys

BUSY = "import os, time\\nif not os.fork():\\n    while time.process_time() < 1: pass"

def test_nobody_waits_for_the_busy_process():
    subprocess.run([sys.executable, "-c", BUSY], stdout=subprocess.PIPE)
"""


@pytest.mark.parametrize("workers", ["0", "1"])
def test_costs_include_a_process_that_nobody_waits_for(tmp_path: Path, workers: str) -> None:
    record = tmp_path / "costs"
    done = run(tmp_path, ORPHAN, "-p", "tests.costs", "-n", workers, **{costs.VARIABLE: str(record)})
    assert done.returncode == 0, done.stdout
    rows = {
        name: (ring, float(cpu)) for ring, name, cpu, _ in map(str.split, record.read_text().splitlines())
    }
    assert rows.keys() == {"test_some.py", "(collection)"}
    ring, cpu = rows["test_some.py"]
    assert ring == "ring1"
    assert cpu > 0.9 or "no perf_event_open" in done.stderr


def test_only_ring_1_has_a_budget(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    record, half = tmp_path / "costs", costs.RING1_CPU_SECONDS_MAX / 2
    record.write_text(f"ring1\ta\t{half}\t9999\nring2\tb\t9999\t1\nring1\tc\t{half}\t1\n")
    assert costs.main(record) == 0
    record.write_text(record.read_text() + "ring1\tc\t1\t1\n")
    capsys.readouterr()
    assert costs.main(record) == 1
    assert re.search(r"all of ring1\n.* c\n.* a\n(?s:.*)mark tests `slow`", capsys.readouterr().out)
