"""A later commit has a higher version, however its sources reach pip."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.version import Version

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
FIRST, SECOND = "2030-01-02T03:04:05+00:00", "2030-01-02T05:04:06+02:00"


def run(directory, *command, **environment):
    variables = {**os.environ, "ETCRAY_COMPILE": "0", **environment}
    done = subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def commit(repository, at):
    """Returns the version that it is to have."""
    identity = ("-c", "user.name=test", "-c", "user.email=test@localhost")
    run(repository, "git", "add", "-A")
    run(repository, "git", *identity, "commit", "-q", "--allow-empty", "-m", at, GIT_COMMITTER_DATE=at)
    label = run(repository, "git", "rev-parse", "HEAD")[:8]
    return Version(f"0.4.2030010203040{5 if at == FIRST else 6}+g{label}")


@pytest.fixture
def repository(tmp_path):
    """The real build files, around empty packages."""
    directory = tmp_path / "repository"
    shutil.copytree(ROOT / ".build", directory / ".build")
    for name in (".gitattributes", ".gitignore", "README.md", "pyproject.toml"):
        shutil.copy(ROOT / name, directory)
    for package in ("actors/etcray", "storage/etcray_storage", "benchmarks/etcray_bench"):
        (directory / package).mkdir(parents=True)
        (directory / package / "__init__.py").touch()
    for name in ("console/static/index.html", "postgres/results.py"):  # the build copies these
        (path := directory / "actors/etcray/addons" / name).parent.mkdir(parents=True)
        path.touch()
    run(directory, "git", "init", "-q")
    return directory


def build(directory, kind):
    shutil.rmtree(directory / "dist", ignore_errors=True)
    run(directory, sys.executable, "-m", "hatchling", "build", "-t", kind)
    (built,) = (directory / "dist").iterdir()
    return built


def built_version(directory):
    return Version(build(directory, "wheel").name.split("-")[1])


def test_pip_upgrades_from_a_git_url(repository, tmp_path):
    prefix = tmp_path / "prefix"
    run(tmp_path, sys.executable, "-m", "venv", "--without-pip", prefix)
    (site,) = prefix.glob("lib/*/site-packages")
    tools = tmp_path / "tools"  # pip and hatchling, without this environment's etcray
    tools.mkdir()
    for path in Path(pytest.__file__).parents[1].iterdir():
        if "etcray" not in path.name:
            (tools / path.name).symlink_to(path)
    pip = (prefix / "bin/python", "-m", "pip", "install", "--upgrade", "--no-deps", "--no-build-isolation")
    for at in (FIRST, SECOND):
        (repository / "actors/etcray/__init__.py").write_text(f"# {at}")
        expected = commit(repository, at)
        run(tmp_path, *pip, "--no-index", f"git+{repository.as_uri()}", PYTHONPATH=str(tools))
        assert (site / "etcray/__init__.py").read_text() == f"# {at}"
        assert [path.name for path in site.glob("*.dist-info")] == [f"etcray-{expected}.dist-info"]


def test_a_shallow_clone_an_archive_and_an_sdist_have_the_version_of_their_commit(repository, tmp_path):
    first, second = commit(repository, FIRST), commit(repository, SECOND)
    assert Version("0.1.0") < first < second
    run(tmp_path, "git", "clone", "-q", "--depth=1", "--no-tags", repository.as_uri(), "shallow")
    run(repository, "git", "archive", "--prefix=archive/", "-o", tmp_path / "archive.tar", "HEAD")
    run(tmp_path, "tar", "xf", "archive.tar")
    run(tmp_path, "tar", "xf", build(repository, "sdist"))
    for name in ("shallow", "archive", f"etcray-{second}"):
        assert built_version(tmp_path / name) == second, name


def test_edited_sources_and_sources_without_git_say_so(repository):
    committed = commit(repository, FIRST)
    edited = repository / "actors/etcray/__init__.py"
    edited.write_text("# edited")
    assert built_version(repository) == Version(f"{committed}.edited") > committed
    shutil.rmtree(repository / ".git")
    os.utime(edited, (4_102_444_800, 4_102_444_800))
    assert built_version(repository) == Version("0.4.21000101000000+nogit")
