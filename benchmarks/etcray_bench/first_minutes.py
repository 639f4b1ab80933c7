"""Times the README's commands, from a fresh clone of the current directory.

    python -m etcray_bench.first_minutes            # until the first put is answered
    python -m etcray_bench.first_minutes --tests    # and until the tests have passed

pip's download cache is used. Nothing else should run meanwhile.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from etcray_bench import failures
from etcray_bench.etcd import free_ports

SECONDS_MAX: Final = 3_600.0
MIB: Final = 2**20


def command_ending_in(program: str) -> str:
    """The README's command line that installs etcray and then runs `program`."""
    found = re.search(rf"^python3 -m venv .*{program}.*$", Path("README.md").read_text(), re.MULTILINE)
    assert found is not None, f"the README has no command with {program}"
    return found[0]


def clone(into: Path) -> Path:
    subprocess.run(["git", "clone", "-q", ".", str(into)], check=True)
    return into


def seconds_to_first_put(directory: Path) -> float:
    """Start a cluster, time its first put, and stop it with SIGINT."""
    (port,) = free_ports(1)
    endpoint = f"127.0.0.1:{port}"
    put = [".venv/bin/etcray", "put", "first", "put", "--endpoints", endpoint]
    begun = time.monotonic()
    up = subprocess.Popen(
        ["bash", "-c", f"{command_ending_in('etcray up')} --name first --listen {endpoint}"],
        cwd=directory,
        stdout=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        while (
            not (directory / put[0]).exists()
            or subprocess.run(put, cwd=directory, capture_output=True).returncode
        ):
            if up.poll() is not None or time.monotonic() > begun + SECONDS_MAX:
                sys.exit(f"no put was answered; exit code {up.returncode}")
            time.sleep(0.2)
        return time.monotonic() - begun
    finally:
        if up.poll() is None:
            os.killpg(up.pid, signal.SIGINT)
            up.wait()


def seconds_of_tests(directory: Path) -> float:
    begun = time.monotonic()
    subprocess.run(
        ["bash", "-c", command_ending_in("pytest")], cwd=directory, check=True, timeout=SECONDS_MAX
    )
    return time.monotonic() - begun


def size_of(directory: Path) -> int:
    return sum(path.lstat().st_blocks * 512 for path in directory.rglob("*"))


def main() -> None:
    if not (Path(".git").exists() and Path("actors/etcray").is_dir()):
        sys.exit("run this in the top directory of a git checkout of etcray")
    with failures.Watch(), tempfile.TemporaryDirectory(prefix="etcray-first-") as temporary:
        directory = clone(Path(temporary) / "run")
        print(f"first put answered after {seconds_to_first_put(directory):.0f} s")
        print(f"the environment takes {size_of(directory / '.venv') // MIB} MiB")
        if "--tests" in sys.argv[1:]:
            print(f"tests passed after {seconds_of_tests(clone(Path(temporary) / 'tests')):.0f} s")


if __name__ == "__main__":
    main()
