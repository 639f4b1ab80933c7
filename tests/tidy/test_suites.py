"""Every test runs in exactly one place, and `.ci/run` has those on which the manual's claims rest."""

import os
import re
import subprocess
import sys

import pytest

from tests import costs, suites
from tests.examples.blocks import callers
from tests.manual.markdown import DOCS, ROOT

pytestmark = pytest.mark.slow

TESTS = """
from pytest import mark

def test_plain(): pass
@mark.slow
def test_slow(): pass
@mark.cluster
def test_cluster(): pass
@mark.cluster
@mark.slow
def test_both(): pass
@mark.cluster
@mark.quick
def test_chosen(): pass
@mark.cluster
@mark.long(part="churn")
def test_long(): pass
def test_sized(is_long): pass
"""


def run(directory, tests, *options, **environment):
    (directory / "test_some.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "-v", "-c", ROOT / "pyproject.toml", "--rootdir", directory]
    command += ["-p", "tests.suites", *options, directory]
    return subprocess.run(command, cwd=ROOT, env=os.environ | environment, capture_output=True, text=True)


def passed(done):
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"::test_(\S+) PASSED", done.stdout)


def test_the_stages_of_ci_run_each_test_once_and_leave_out_only_long_ones(tmp_path):
    script = (ROOT / ".ci/run").read_text()
    clockless, slow, clusters, alone = re.findall(r"/pytest .*-m '(.*)' ?(.*)", script)
    assert clockless == (slow[0], '"${CLOCKLESS[@]}"')
    assert alone == (clusters[0], '"${ALONE[@]}"')
    assert (slow[1], clusters[1]) == ('"${CLOCKLESS[@]/#/--ignore=}"', '"${ALONE[@]/#/--ignore=}"')
    stages = ["quick", slow[0], clusters[0]]
    assert [passed(run(tmp_path, TESTS, "-m", stage)) for stage in stages] == [
        ["plain", "chosen", "sized[usual]"],
        ["slow"],
        ["cluster", "both"],
    ]
    assert passed(run(tmp_path, TESTS, "--long", "-m", "long(part='larger')")) == ["sized[long]"]


@pytest.mark.parametrize(
    "marker", ["long", 'long(part="chum")', 'long(part="churn")\n@mark.long(part="seeds")']
)
def test_a_long_test_needs_exactly_one_part(tmp_path, marker):
    done = run(tmp_path, TESTS.replace('long(part="churn")', marker))
    assert done.returncode != 0
    assert "test_long: `long` needs exactly one part=" in done.stderr


def test_an_unexpected_skip_fails(tmp_path):
    tests = TESTS + '@mark.skip(reason="no such program")\ndef test_lacking(): pass\n'
    said = run(tmp_path, tests, "-p", "tests.skips", ETCRAY_TEST_NO_SKIPS="1").stdout
    assert "unexpected skip (ETCRAY_TEST_NO_SKIPS=1): no such program" in said
    assert "6 passed, 2 deselected, 1 error" in said


def test_only_files_that_may_have_a_quick_test_are_imported_for_them(tmp_path):
    for name, text in {
        "slow": "pytestmark = pytest.mark.slow\nimport absent",
        "cluster": "pytestmark = [pytest.mark.timeout(9), pytest.mark.cluster]\nimport absent",
        "file": "pytestmark = [pytest.mark.cluster, pytest.mark.quick]",
        "one": "pytestmark = pytest.mark.slow\n@pytest.mark.quick",
        "class": "class TestSome:\n    pytestmark = pytest.mark.slow",
    }.items():
        (tmp_path / f"test_{name}.py").write_text(f"import pytest\n{text}\ndef test_{name}(): pass")
    assert passed(run(tmp_path, "", "-m", "quick")) == ["class", "file", "one"]


def test_the_long_suite_has_every_part():
    assert (
        set(subprocess.check_output([ROOT / ".ci/long", "--list"], text=True).split()) > suites.PARTS.keys()
    )


def test_ci_runs_the_tests_of_every_guarantee_of_the_readme_and_of_the_production_page():
    table = (DOCS / "architecture.md").read_text().partition("## Guarantees")[2].partition("\n## ")[0]
    rows = [re.findall(r"`(tests/[^`]+)`", row) for row in table.splitlines() if row.startswith("| ")][1:]
    assert rows
    assert all(rows)
    pages = ("README.md", "actors/docs/production.md")
    named = {test for row in rows for test in row}
    named |= {test for block, tests in callers().items() if block.page in pages for test in tests}

    command = [
        sys.executable,
        "-m",
        "pytest",
        "--collect-only",
        "-q",
        *{name.partition("::")[0] for name in named},
    ]
    in_ci = subprocess.check_output(command, cwd=ROOT, text=True)
    assert [
        name for name in named if not re.search(rf"^{re.escape(name)}($|[/:\[])", in_ci, re.MULTILINE)
    ] == []


ORPHAN = """
import subprocess, sys

BUSY = "import os, time\\nif not os.fork():\\n    while time.process_time() < 1: pass"

def test_nobody_waits_for_the_busy_process():
    subprocess.run([sys.executable, "-c", BUSY], stdout=subprocess.PIPE)
"""


@pytest.mark.parametrize("workers", ["0", "1"])
def test_costs_include_a_process_that_nobody_waits_for(tmp_path, workers):
    record = tmp_path / "costs"
    done = run(tmp_path, ORPHAN, "-p", "tests.costs", "-n", workers, **{costs.VARIABLE: str(record)})
    outcome, cpu, _, _, name = record.read_text().split()
    assert (outcome, name) == ("passed", "test_some.py::test_nobody_waits_for_the_busy_process")
    assert float(cpu) > 0.9 or "no perf_event_open" in done.stderr


def test_the_checksum_depends_on_which_tests_ran_and_not_on_their_order(tmp_path, capsys):
    def last_line(names):
        (tmp_path / "costs").write_text("".join(f"passed\t1\t2\t0\tfile::{name}\n" for name in names))
        costs.main(tmp_path / "costs")
        return capsys.readouterr().out.splitlines()[-1]

    assert last_line("ab") == last_line("ba") != last_line("ac")
    assert last_line("ab").startswith("2 tests: 2 passed;")
