"""Every test runs in exactly one place, and `.ci/run` has those on which the manual's claims rest."""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter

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


def test_a_long_test_runs_in_its_part(tmp_path):
    assert passed(run(tmp_path, TESTS, "--long", "-m", "long(part='larger')")) == ["sized[long]"]


WITH_PROGRAMS = """
import os, shutil

# The run installs the first. The others may be in /usr/bin from the start.
FOUND = [name for name in ("extra", "gcc", "git", "openssl") if shutil.which(name)]

def test_fresh(): assert not FOUND and shutil.which("python3") and os.environ["FAULT"] != "early"
@mark.skipif(not FOUND, reason="lacking")
def test_fresh_is_a_prefix(): pass
@mark.skipif(os.environ["FAULT"] == "late", reason="lacking")
def test_never(): pass
@mark.parametrize("name", FOUND[:1])
def test_each(name): pass
@mark.parametrize("name", ["ours", *FOUND[:1]])
def test_ours_and_each(name): pass
"""

INSTALLING_NOTHING = """
install_programs() { PATH=$PATH:$PWD/programs; }
pip_install() { :; }
speed_up_imports() { :; }
build_wheel() { :; }
"""


def small_project(directory):
    """Has the scripts of CI, and the same few tests in a clockless file, a lone file and a usual one."""
    script = (ROOT / ".ci/run").read_text()
    for name in ("CLOCKLESS", "ALONE"):
        script = re.sub(rf"(?ms)^{name}=\(.*?\)", f"{name}=(tests/test_{name}.py)", script)
    python = f"#!/bin/sh\nPYTEST_DISABLE_PLUGIN_AUTOLOAD=1 PYTHONPATH='{ROOT}' exec '{sys.executable}'"
    plugins = "-p xdist -p timeout -p tests.suites -p tests.costs -p tests.skips"
    files = {
        ".ci/run": script,
        ".ci/common.sh": (ROOT / ".ci/common.sh").read_text() + INSTALLING_NOTHING,
        ".venv/bin/python": f'{python} "$@"',
        ".venv/bin/pytest": f'{python} -m pytest {plugins} "$@"',
        "README.md": "<!-- test-command -->\n```sh\n.venv/bin/pytest -m quick\n```",
        "pyproject.toml": (ROOT / "pyproject.toml").read_text(),
    }
    for name in (".venv/bin/ruff", ".venv/bin/mypy", ".build/check_console", "programs/extra"):
        files[name] = "#!/bin/sh"
    for name in ("CLOCKLESS", "ALONE", "usual"):
        files[f"tests/test_{name}.py"] = TESTS + WITH_PROGRAMS
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)


@pytest.mark.skipif(not shutil.which("dpkg-query"), reason=".ci/run needs Debian")
@pytest.mark.parametrize(
    ("fault", "failed_stages"),
    [
        ("none", []),
        ("early", ["quick tests: the README's test command"]),
        ("late", ["slow tests", "slow tests without a clock"]),
    ],
    ids=["no fault", "a quick test fails", "a test skips twice"],
)
def test_the_stages_of_ci_run_each_test_once_and_leave_out_only_long_ones(tmp_path, fault, failed_stages):
    small_project(tmp_path)
    environment = os.environ | {"FAULT": fault, "XDG_CACHE_HOME": str(tmp_path)}
    done = subprocess.run([tmp_path / ".ci/run"], env=environment, capture_output=True, text=True)

    summary = done.stdout.partition("=== summary")[2]
    assert re.findall(r"(?m)^FAILED +\d+ s  (.*)", summary) == failed_stages, done.stdout + done.stderr
    assert done.returncode == bool(failed_stages)
    assert re.search(r"\d s  real clusters, on the wheel\n +\d+ s  tests/test_\w+\.py::test_", summary)
    names = ["plain", "slow", "cluster", "both", "chosen", "sized[usual]", "fresh", "fresh_is_a_prefix"]
    names += ["never", "each[extra]", "ours_and_each[ours]", "ours_and_each[extra]"]
    record = (tmp_path / "etcray/test-costs.tsv").read_text()
    assert Counter(re.findall(r"::test_(.*)", record)) == dict.fromkeys(names, 3)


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
        "lines": "pytestmark = [\n    pytest.mark.timeout(9),\n    pytest.mark.slow,\n]\nimport absent",
        "later": "pytestmark = pytest.mark.timeout(9)\n@pytest.mark.slow\ndef test_other(): pass",
        "file": "pytestmark = [pytest.mark.cluster, pytest.mark.quick]",
        "one": "pytestmark = pytest.mark.slow\n@pytest.mark.quick",
        "class": "class TestSome:\n    pytestmark = pytest.mark.slow",
    }.items():
        (tmp_path / f"test_{name}.py").write_text(f"import pytest\n{text}\ndef test_{name}(): pass")
    assert passed(run(tmp_path, "", "-m", "quick")) == ["class", "file", "later", "one"]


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
