"""The wheel is built as `pip install git+URL` does it, but from what is installed here already, and is
installed outside of the checkout."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import zipfile
from pathlib import Path
from typing import Final

import pytest

pytestmark = pytest.mark.slow

ROOT: Final = Path(__file__).parents[2]
SOURCES: Final = (".build", "actors", "benchmarks", "storage", "README.md", "pyproject.toml")
"""All that a build reads."""

TESTS: Final = (
    *(
        f"tests/gateway/test_{name}.py"
        for name in ("grpc", "http2", "lease", "proposals", "relays", "streams", "watch")
    ),
    *(f"tests/gateway/watch/test_{name}.py" for name in ("event_ring", "hub", "index")),
    "tests/member/test_driver.py",
    "tests/storage/kubernetes/test_decoding.py",
    *(f"tests/storage/machine/test_{name}.py" for name in ("machine", "machine_sessions", "plain", "txn")),
    *(f"tests/storage/machine/test_{name}.py" for name in ("deadlines", "limiter_state", "sliding_window")),
    *(f"tests/storage/mvcc/test_{name}.py" for name in ("columns", "mvcc_key_index", "range")),
    "tests/storage/test_wire.py",
    "tests/testing/test_server.py",
    "tests/upgrade/test_deadlines_format.py",
)
"""Those of what is compiled."""

MORE_TESTS: Final = (
    "tests/benchmarks/load",
    "tests/gateway/watch",
    "tests/gateway/test_header_compression.py",
    *(f"tests/storage/machine/test_{name}.py" for name in ("machine_property", "state_hash")),
    "tests/storage/mvcc/test_tables.py",
)
"""With the load generator's, which is compiled on demand."""


def pip(*arguments: str, **environment: str) -> None:
    """Raises CalledProcessError."""
    command = [sys.executable, "-m", "pip", "--disable-pip-version-check", *arguments, "--no-deps"]
    subprocess.run(command, check=True, env={**os.environ, **environment})


def build_wheel(directory: Path, **environment: str) -> Path:
    """From a repository of its own, because in this one not everything is committed."""
    repository = directory / "repository"
    repository.mkdir()
    for name in SOURCES:
        if (ROOT / name).is_dir():
            ignored = shutil.ignore_patterns("__pycache__", "*.so")
            shutil.copytree(ROOT / name, repository / name, ignore=ignored)
        else:
            shutil.copy2(ROOT / name, repository / name)
    identity = ("-c", "user.name=test", "-c", "user.email=test@localhost")
    for arguments in (("init", "-q"), ("add", "-A"), (*identity, "commit", "-qm", "sources")):
        subprocess.run(["git", "-C", str(repository), *arguments], check=True)
    address = f"git+{repository.as_uri()}"
    pip("wheel", "-q", "--no-build-isolation", "-w", str(directory), address, **environment)
    (wheel,) = directory.glob("*.whl")
    return wheel


def libraries_in(wheel: Path) -> list[str]:
    return [name for name in zipfile.ZipFile(wheel).namelist() if name.endswith(".so")]


@pytest.fixture(scope="module")
def installed(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What stands for site-packages. CI has built the wheel already."""
    if given := os.environ.get("ETCRAY_TEST_WHEEL"):
        wheel = Path(given)
    else:
        options = {"ETCRAY_COMPILE_BENCH": "1"} if request.config.getoption("--long") else {}
        wheel = build_wheel(tmp_path_factory.mktemp("wheel"), **options)
    assert libraries_in(wheel)
    directory = tmp_path_factory.mktemp("installed")
    pip("install", "-q", "--target", str(directory), str(wheel))
    return directory


def test_without_a_compiler_the_wheel_has_the_sources_alone(tmp_path: Path) -> None:
    wheel = build_wheel(tmp_path, CC="/bin/false")
    assert libraries_in(wheel) == []
    assert wheel.name.endswith("py3-none-any.whl")


@pytest.mark.cluster
@pytest.mark.timeout(1200)
def test_it_serves_outside_of_the_checkout(installed: Path, tmp_path: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": str(installed), "ETCRAY_RUN_DIR": str(tmp_path / "run")}
    where = [
        sys.executable,
        "-c",
        "import etcray, etcray_storage.protocol.wire as w; print(etcray.__file__, w.__file__)",
    ]
    files = subprocess.check_output(where, cwd=tmp_path, env=environment, text=True).split()
    assert all(Path(file).is_relative_to(installed) for file in files), files
    assert files[1].endswith(".so")

    etcray = [str(installed / "bin" / "etcray")]
    command = [*etcray, "up", "--nodes", "1", "--listen", "127.0.0.1:0", "--json"]
    with subprocess.Popen(
        command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as up:
        assert up.stdout is not None
        assert up.stderr is not None
        line = up.stdout.readline()
        assert line, up.stderr.read()
        endpoints = f"--endpoints={json.loads(line)['endpoints'][0]}"
        for arguments, answer in (
            (("put", "greeting", "hello"), "OK\n"),
            (("get", "greeting"), "greeting\nhello\n"),
        ):
            done = subprocess.run(
                [*etcray, *arguments, endpoints], env=environment, capture_output=True, text=True, check=False
            )
            assert done.stdout == answer, done.stderr
        up.send_signal(signal.SIGINT)
        said = up.stderr.read()
    assert up.returncode == 0, said
    assert "not compiled" not in said


@pytest.mark.long(part="versions")
@pytest.mark.timeout(1200)
def test_compiled_modules_pass_the_tests_of_the_sources(installed: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join((str(installed), str(ROOT)))}
    asked = [sys.executable, "-c", "from etcray_storage.support.compiled import is_compiled as f; print(f())"]
    assert subprocess.check_output(asked, env=environment, text=True) == "True\n"
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "-m",
        "not cluster",
        *TESTS,
        *MORE_TESTS,
    ]
    done = subprocess.run(
        command,
        cwd=ROOT,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-4000:]
