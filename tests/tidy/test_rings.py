"""Every test is in exactly one ring, and what a run leaves out is listed."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from tests import long_parts, rings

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


def test_the_lists_of_parts_and_of_timing_sensitive_files_name_what_exists() -> None:
    names = [f"tests/{name}" for names in long_parts.PARTS.values() for name in names]
    for name in (*names, *rings.TIMING_SENSITIVE):
        file, _, test = name.partition("::")
        assert list(ROOT.glob(f"{file.rstrip('/')}*")), name
        assert not test or f"def {test}" in (ROOT / file).read_text(), name
