"""Runs a real Redis on this machine, on a free loopback port and in a temporary directory."""

from __future__ import annotations

import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.etcd import free_ports

HOST: Final = "127.0.0.1"
START_SECONDS_MAX: Final = 30.0
POLL_SECONDS: Final = 0.01
DURABLE: Final = {"appendonly": "yes", "appendfsync": "always", "save": ""}
"""A write is on disk before it is answered."""


@dataclass(frozen=True, slots=True)
class RedisServer:
    url: str
    process_id: int


def find_redis() -> Path:
    """The server program. Raises LaboratoryError if it or the Python client is missing."""
    program = shutil.which("redis-server")
    if program is None:
        raise LaboratoryError("no redis-server on PATH: install Redis (Debian: redis-server)")
    if find_spec("redis") is None:
        raise LaboratoryError("Redis's Python client is missing: pip install redis")
    return Path(program)


@contextmanager
def running_redis(parent: Path | None = None, options: Mapping[str, str] = DURABLE) -> Iterator[RedisServer]:
    """An empty Redis with its files below `parent`, which should be on the disk that etcray uses. `options`
    are directives of redis.conf. Raises LaboratoryError."""
    program, (port,) = find_redis(), free_ports(1)
    with tempfile.TemporaryDirectory(prefix="redis-", dir=parent) as directory:
        directives = {"bind": HOST, "port": str(port), **options}
        words = [word for name, value in directives.items() for word in (f"--{name}", value)]
        log = Path(directory, "redis.log")
        with log.open("wb") as output:
            process = subprocess.Popen(
                [program, *words], cwd=directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        try:
            _await_port(process, port, log)
            yield RedisServer(f"redis://{HOST}:{port}", process.pid)
        finally:
            process.kill()
            process.wait()


def _await_port(process: subprocess.Popen[bytes], port: int, log: Path) -> None:
    deadline = time.monotonic() + START_SECONDS_MAX
    while process.poll() is None and time.monotonic() < deadline:
        with suppress(OSError), socket.create_connection((HOST, port), timeout=1.0):
            return
        time.sleep(POLL_SECONDS)
    raise LaboratoryError(f"Redis did not start: {log.read_text(errors='replace').strip()[-500:]}")
