"""etcd's tools for snapshot files, and what they say of one."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

import pytest

from tests.etcd_tools import distributions

CASTAGNOLI: Final = 0x82F63B78
SECONDS_MAX: Final = 120


@dataclass(frozen=True)
class Tool:
    """The program that has `snapshot status` and `snapshot restore`: etcdctl up to 3.5, then etcdutl."""

    program: Path
    version: str
    etcd: Path
    """Of the same release."""

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "ETCDCTL_API": "3"}
        return subprocess.run(
            [str(self.program), "snapshot", *arguments],
            capture_output=True,
            text=True,
            check=False,
            env=environment,
            timeout=SECONDS_MAX,
        )

    def status(self, file: Path) -> dict[str, Any]:
        """Hash, revision and so on. Since 3.5 the tool looks at every page before."""
        done = self.run("status", str(file), "-w", "json")
        assert done.returncode == 0, done.stderr
        found: dict[str, Any] = json.loads(done.stdout)
        return found

    def restore(self, file: Path, directory: Path, *options: str) -> None:
        """Into the data directory of a single member that is called `member0`, as `EtcdCluster` has it."""
        url = "http://127.0.0.1:2380"
        done = self.run(
            "restore", str(file), f"--data-dir={directory}", "--name=member0",
            f"--initial-cluster=member0={url}", f"--initial-advertise-peer-urls={url}", *options,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr


@cache
def tools() -> tuple[Tool, ...]:
    """Those that are installed, the newest first."""
    programs = [(each.etcdctl if each.version < "3.6" else each.etcdutl, each) for each in distributions()]
    return tuple(
        Tool(program, each.version, each.etcd) for program, each in programs if program and each.etcd
    )


def each_tool() -> pytest.MarkDecorator:
    """For a test with an argument `tool`."""
    missing = pytest.mark.skip(reason="no tool of etcd's for snapshots is installed")
    cases = [pytest.param(tool, id=tool.version) for tool in tools()]
    return pytest.mark.parametrize("tool", cases or [pytest.param(None, marks=missing)])


def content_hash(buckets: Iterable[tuple[bytes, Iterable[tuple[bytes, bytes]]]]) -> int:
    """What `snapshot status` calls the hash: CRC-32C over all names, keys and values in their order."""
    crc = 0xFFFFFFFF
    table = _table()
    for name, pairs in buckets:
        for part in (name, *(part for pair in pairs for part in pair)):
            for byte in part:
                crc = table[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


@cache
def _table() -> list[int]:
    table = []
    for byte in range(256):
        crc = byte
        for _ in range(8):
            crc = crc >> 1 ^ (CASTAGNOLI if crc & 1 else 0)
        table.append(crc)
    return table
