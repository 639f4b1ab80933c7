"""A user's project outside the checkout, with etcray from a wheel: the manual's code, and a typed script."""

import json
import os
import re
import shutil
import subprocess
import sys
import zipfile
from collections import defaultdict
from pathlib import Path

import pytest

from tests.examples.blocks import all_blocks, examples
from tests.manual.markdown import DOCS, ROOT

pytestmark = pytest.mark.slow

CHECKS = """
import sys

import pytest


def ours():
    return {name: module for name, module in sys.modules.items() if name.startswith("etcray")}


@pytest.fixture(scope="session", autouse=True)
def check_imports():
    yield
    assert "ray" not in sys.modules
    assert all("installed" in module.__file__ for module in ours().values())
    rewritten = {name for name, module in ours().items() if "@pytest_ar" in vars(module)}
    assert rewritten <= {"etcray.own_release", "etcray.testing", "etcray.testing.plugin"}
"""
UNRELATED = """
import sys

from conftest import ours


def test_nothing_else_is_loaded(pytestconfig):
    assert pytestconfig.pluginmanager.has_plugin("etcray")
    assert set(ours()) == {"etcray", "etcray.own_release", "etcray.testing", "etcray.testing.plugin"}
    assert not {"duckdb", "pyarrow", "msgspec", "uvloop", "google.protobuf"} & set(sys.modules)
"""
UNANNOTATED = (
    "# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, allow-untyped-decorators\n"
    '# mypy: disable-error-code="import-untyped, import-not-found"\n'
)
"""Examples need no annotations, but the bodies of their functions are checked. Some libraries are untyped or
not installed; the tests that run the examples find wrong imports."""
ERRORS_OF_OTHER_LIBRARIES = {
    # mypy does not apply Ray's class decorators.
    '"type[Account]" has no attribute "remote"',
    'Non-overlapping equality check (left operand type: "list[Any]", right operand type: "int")',
    '"type[Translator]" has no attribute "bind"',
    '"type[Indexer]" has no attribute "bind"',
    '"type[Api]" has no attribute "bind"',
    '"type[Summaries]" has no attribute "bind"',
    # duckdb.sql returns None only for a statement without a result.
    'Item "None" of "DuckDBPyRelation | None" has no attribute "fetchall"',
}


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """Its folder, beside which is the folder `installed`."""
    top = tmp_path_factory.mktemp("user")
    if not (wheel := os.environ.get("ETCRAY_TEST_WHEEL")):
        build = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", top]
        subprocess.run(build, cwd=ROOT, env={**os.environ, "ETCRAY_COMPILE": "0"}, check=True)
        (wheel,) = top.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(top / "installed")
    folder = top / "project"
    (folder / "tests").mkdir(parents=True)
    for number, block in enumerate(examples("testing.md", "python")):
        (folder / f"tests/test_{number}.py").write_text(block)
    shutil.copy(ROOT / "tests/maps/typed_program.py", folder / "job.py")
    (folder / "conftest.py").write_text(CHECKS)
    (folder / "test_unrelated.py").write_text(UNRELATED)
    return folder


def run(project, *command, statuses=(0,)):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    environment["PYTHONPATH"] = str(project.parent / "installed")
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode in statuses, done.stdout + done.stderr
    return done.stdout


def test_the_examples_pass_without_ray(project):
    assert "5 passed" in run(project, sys.executable, "-m", "pytest", "-W", "error", "tests")


def test_a_run_without_the_fixture_loads_no_server(project):
    """The program imports etcray before pytest, as one that ends with `pytest.main()` does."""
    program = "import etcray, pytest; exit(pytest.main(['-W', 'error', 'test_unrelated.py']))"
    assert "1 passed" in run(project, sys.executable, "-W", "error", "-c", program)


@pytest.mark.long(part="costly")
def test_a_type_checker_mypy_finds_exactly_the_marked_errors(project):
    assert "6 source files" in run(project, sys.executable, "-m", "mypy", "--strict", "job.py", "tests")


def pages_as_modules() -> dict[str, str]:
    """The Python blocks of each page as one program, each at its line in the page."""
    modules: dict[str, str] = defaultdict(str)
    for block in all_blocks():
        # That of development.md is a line of etcray's own source.
        if block.language == "python" and block.page != "actors/docs/development.md":
            name = re.sub(r"\W", "_", block.page) + ".py"
            modules[name] += "\n" * (block.line - modules[name].count("\n")) + block.code
    return modules


@pytest.mark.long(part="costly")
def test_mypy_accepts_the_examples_of_the_manual(project: Path) -> None:
    """With the flags of the test above, so that mypy reuses its cache."""
    programs = {path.name: path.read_text() for path in (DOCS / "examples").glob("*.py")}
    modules = {**pages_as_modules(), **programs}
    assert {"README_md.py", "actors_docs_map_md.py", "embeddings.py"} <= modules.keys()
    (project / "manual").mkdir()
    for name, code in modules.items():
        (project / "manual" / name).write_text(code + UNANNOTATED)
    printed = run(project, sys.executable, "-m", "mypy", "--strict", "manual", statuses=(0, 1))
    assert f"{len(modules)} source files" in printed
    errors = [line for line in printed.splitlines() if ": error: " in line]
    ours = [line for line in errors if not any(known in line for known in ERRORS_OF_OTHER_LIBRARIES)]
    assert not ours, "\n".join(ours)


@pytest.mark.skipif(not shutil.which("pyright"), reason="needs pyright")
def test_a_type_checker_pyright_finds_exactly_the_marked_errors(project):
    settings = {"typeCheckingMode": "strict", "reportUnnecessaryTypeIgnoreComment": "error"}
    (project / "pyrightconfig.json").write_text(json.dumps({**settings, "include": ["job.py", "tests"]}))
    summary = json.loads(run(project, "pyright", "--outputjson", "--pythonpath", sys.executable))["summary"]
    assert (summary["filesAnalyzed"], summary["errorCount"], summary["warningCount"]) == (6, 0, 0)
