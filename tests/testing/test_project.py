"""A user's project outside the checkout, with etcray from a wheel: the manual's tests, and a typed script."""

import json
import os
import shutil
import subprocess
import sys
import zipfile

import pytest

from tests.examples.blocks import examples
from tests.manual.markdown import ROOT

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
    assert rewritten <= {"etcray.moved", "etcray.testing", "etcray.testing.plugin"}
"""
UNRELATED = """
import sys

from conftest import ours


def test_nothing_else_is_loaded(pytestconfig):
    assert pytestconfig.pluginmanager.has_plugin("etcray")
    assert set(ours()) == {"etcray", "etcray.moved", "etcray.testing", "etcray.testing.plugin"}
    assert not {"duckdb", "pyarrow", "msgspec", "uvloop", "google.protobuf"} & set(sys.modules)
"""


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


def run(project, *command):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    environment["PYTHONPATH"] = str(project.parent / "installed")
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_examples_pass_without_ray(project):
    assert "5 passed" in run(project, sys.executable, "-m", "pytest", "-W", "error", "tests")


def test_a_run_without_the_fixture_loads_no_server(project):
    """The program imports etcray before pytest, as one that ends with `pytest.main()` does."""
    program = "import etcray, pytest; exit(pytest.main(['-W', 'error', 'test_unrelated.py']))"
    assert "1 passed" in run(project, sys.executable, "-W", "error", "-c", program)


def test_a_type_checker_mypy_finds_exactly_the_marked_errors(project):
    assert "6 source files" in run(project, sys.executable, "-m", "mypy", "--strict", "job.py", "tests")


@pytest.mark.skipif(not shutil.which("pyright"), reason="needs pyright")
def test_a_type_checker_pyright_finds_exactly_the_marked_errors(project):
    settings = {"typeCheckingMode": "strict", "reportUnnecessaryTypeIgnoreComment": "error"}
    (project / "pyrightconfig.json").write_text(json.dumps({**settings, "include": ["job.py", "tests"]}))
    summary = json.loads(run(project, "pyright", "--outputjson", "--pythonpath", sys.executable))["summary"]
    assert (summary["filesAnalyzed"], summary["errorCount"], summary["warningCount"]) == (6, 0, 0)
