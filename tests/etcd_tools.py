"""The etcd releases on PATH, for tests that need etcd as an oracle or etcdctl as a client.

There may be none, one (Debian has 3.4) or several. `EtcdCluster` runs the first on PATH unless it is given
a program, and a test that starts one where there is none is skipped. A test that needs a newer release asks
`require_etcd("3.5")`; one that is about every release is parametrized over `distributions()`.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

import grpc
import pytest

from etcray_bench.etcd import programs_on_path
from etcray_storage.proto.rpc_pb2 import (
    Member,
    MemberListRequest,
    MemberListResponse,
    RangeRequest,
    RangeResponse,
    StatusResponse,
)

ETCDCTL_SECONDS_MAX: Final = 240
"""Longest run of one etcdctl command; `check perf` alone takes more than 60."""


@dataclass(frozen=True)
class Distribution:
    """The programs of one release; PATH may have only some of them."""

    version: str
    etcd: Path | None
    etcdctl: Path | None
    etcdutl: Path | None = None


def numbers(version: str) -> tuple[int, ...]:
    """For comparing versions: "3.10.1" is (3, 10, 1)."""
    return tuple(int(number) for number in re.findall(r"\d+", version)[:3])


@cache
def distributions() -> tuple[Distribution, ...]:
    """Every release on PATH, the newest first."""
    programs = [programs_on_path(name) for name in ("etcd", "etcdctl", "etcdutl")]
    versions = sorted({version for found in programs for version in found}, key=numbers, reverse=True)
    return tuple(Distribution(version, *(found.get(version) for found in programs)) for version in versions)


def etcd_program(version: str = "") -> Path | None:
    """The newest etcd whose version starts so, e.g. "3.4"."""
    return next((d.etcd for d in distributions() if d.etcd and d.version.startswith(version)), None)


def etcdctl_program(version: str = "") -> Path | None:
    """The newest etcdctl whose version starts so, e.g. "3.4"."""
    return next((d.etcdctl for d in distributions() if d.etcdctl and d.version.startswith(version)), None)


def require_release(program: str, at_least: str = "3.4") -> Distribution:
    """The newest release that has this program. Skips the test if there is none, or only an older one."""
    __tracebackhide__ = True
    for found in distributions():
        if getattr(found, program) and numbers(found.version) >= numbers(at_least):
            return found
    pytest.skip(f"no {program} {at_least} or newer on PATH")


def require_etcd(at_least: str = "3.4") -> Path:
    """The newest etcd, or the test is skipped."""
    __tracebackhide__ = True
    return require_release("etcd", at_least).etcd


def require_etcdctl(at_least: str = "3.4") -> Path:
    """The newest etcdctl, or the test is skipped."""
    __tracebackhide__ = True
    return require_release("etcdctl", at_least).etcdctl


def run_etcdctl(
    program: Path,
    endpoint: str,
    *arguments: str,
    stdin: str = "",
    environment: Mapping[str, str] | None = None,
) -> subprocess.CompletedProcess[bytes]:
    """Run one command to its end."""
    return subprocess.run(
        [str(program), f"--endpoints={endpoint}", *arguments],
        input=stdin.encode(),
        capture_output=True,
        check=False,
        env={**os.environ, **(environment or {})},
        timeout=ETCDCTL_SECONDS_MAX,
    )


@dataclass(frozen=True)
class Outcome:
    """What one command gave."""

    code: int
    stdout: str
    stderr: str

    @property
    def complaint(self) -> str:
        """The last line of stderr: 3.5 and 3.4 put their own log lines before it."""
        return self.stderr.rstrip("\n").rsplit("\n", 1)[-1]


@dataclass(frozen=True)
class Etcdctl:
    """One release of etcdctl, pointed at one endpoint."""

    program: Path
    version: str
    endpoint: str

    def run(self, *arguments: str, stdin: str = "") -> Outcome:
        done = run_etcdctl(self.program, self.endpoint, *arguments, stdin=stdin)
        # Every byte becomes one character, so that binary output can be compared too.
        return Outcome(done.returncode, done.stdout.decode("latin-1"), done.stderr.decode("latin-1"))

    def ok(self, *arguments: str, stdin: str = "") -> str:
        """Run what has to succeed; its output."""
        outcome = self.run(*arguments, stdin=stdin)
        assert outcome.code == 0, f"{arguments} ended with {outcome.code}: {outcome.stderr}"
        return outcome.stdout

    def refused(self, *arguments: str, stdin: str = "") -> tuple[int, str]:
        """Run what has to fail and to print nothing; its exit code and its complaint."""
        outcome = self.run(*arguments, stdin=stdin)
        assert outcome.code != 0, f"{arguments} succeeded: {outcome.stdout}"
        assert outcome.stdout == "", f"{arguments} failed and printed {outcome.stdout}"
        return outcome.code, outcome.complaint


class Facts:
    """What a store says of itself, asked without any client library, to compute expected output from."""

    def __init__(self, endpoint: str) -> None:
        self._channel = grpc.insecure_channel(endpoint)

    def revision(self) -> int:
        """The newest."""
        request = RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
        response = RangeResponse()
        response.ParseFromString(self._call("KV/Range", request.SerializeToString()))
        return response.header.revision

    def status(self) -> StatusResponse:
        response = StatusResponse()
        response.ParseFromString(self._call("Maintenance/Status", b""))
        return response

    def members(self) -> list[Member]:
        """Sorted by id, as etcd lists them."""
        response = MemberListResponse()
        request = MemberListRequest(linearizable=True)
        response.ParseFromString(self._call("Cluster/MemberList", request.SerializeToString()))
        return list(response.members)

    def close(self) -> None:
        self._channel.close()

    def _call(self, method: str, request: bytes) -> bytes:
        answer: bytes = self._channel.unary_unary(f"/etcdserverpb.{method}", None, None)(request, timeout=10)
        return answer
