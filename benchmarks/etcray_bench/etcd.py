"""Runs a real etcd cluster on this machine, on free ports and in its own directory.

Tests use it as the oracle, and benchmarks as the baseline.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import ClassVar, Final, Self

import psutil

from etcray.client import AccessDeniedError, Client, UnavailableError
from etcray.config import gateways

START_SECONDS_MAX: Final = 30.0
_NOT_RUNNING: Final = (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)


class EtcdNotFoundError(FileNotFoundError):
    """The etcd that was asked for is not installed."""


def find_etcd(choice: str = "system") -> Path:
    """The etcd program: `system` for the first on PATH, a version on PATH such as `3.5`, or a path."""
    if re.fullmatch(r"\d+(\.\d+)+", choice):
        for version, program in programs_on_path("etcd").items():
            if f"{version}.".startswith(f"{choice}."):
                return program
        raise EtcdNotFoundError(f"no etcd {choice} on PATH")
    found = shutil.which("etcd" if choice == "system" else choice)
    if found is None:
        raise EtcdNotFoundError("no etcd on PATH" if choice == "system" else f"no etcd at {choice}")
    return Path(found)


def programs_on_path(name: str) -> dict[str, Path]:
    """Every `etcd`, `etcdctl` or `etcdutl` on PATH by version, in the order of PATH."""
    found: dict[str, Path] = {}
    for folder in os.get_exec_path():
        program = shutil.which(name, path=folder)
        if program is None:
            continue
        answer = subprocess.run(
            [program, "--version" if name == "etcd" else "version"],
            capture_output=True,
            text=True,
            check=False,
            env={**os.environ, "ETCDCTL_API": "3"},
        )
        if version := re.search(rf"{name} [Vv]ersion: (\S+)", answer.stdout):
            found.setdefault(version[1], Path(program))
    return found


def free_ports(count: int) -> list[int]:
    """Distinct ports that are unused now."""
    return gateways.free_ports(count, "127.0.0.1")


class EtcdCluster:
    """Runs from `start` (or entering `with`) to `stop`. Process number i serves `endpoints[i]`."""

    environment: ClassVar[Mapping[str, str] | None] = None
    """The environment of its processes; None inherits this process's."""

    def __init__(
        self,
        directory: Path,
        *,
        members: int = 3,
        binary: Path | None = None,
        process_group: int | None = None,
        options: Mapping[str, str] | None = None,
        prefix: Sequence[str] = (),
    ) -> None:
        """The members join `process_group` (default: this process's). `options` are further etcd flags.
        `prefix` is a command that executes etcd."""
        self._prefix = prefix
        self._options = options or {}
        self._process_group = process_group
        self._directory = directory
        self._binary = binary or find_etcd()
        ports = free_ports(2 * members)
        self.endpoints = [f"127.0.0.1:{port}" for port in ports[:members]]
        self._peers = [f"http://127.0.0.1:{port}" for port in ports[members:]]
        self._processes: list[subprocess.Popen[bytes]] = []

    @property
    def process_ids(self) -> list[int]:
        return [process.pid for process in self._processes]

    def launch(self) -> None:
        """Start all processes, on their data if they have some. Returns before they serve."""
        assert not self._processes, "the cluster was started before"
        for number in range(len(self.endpoints)):
            self._processes.append(self._start_member(number))

    def start(self) -> None:
        """Returns when every member knows a leader."""
        self.launch()
        self.await_leader()

    def await_leader(self) -> None:
        """Wait until every member knows a leader. Raises TimeoutError."""
        deadline = time.monotonic() + START_SECONDS_MAX
        for endpoint in self.endpoints:
            self._await_leader(endpoint, deadline)

    def _start_member(self, number: int, *, joins: bool = False) -> subprocess.Popen[bytes]:
        client_url, peer_url = f"http://{self.endpoints[number]}", self._peers[number]
        everybody = ",".join(f"member{index}={url}" for index, url in enumerate(self._peers))
        self._directory.mkdir(parents=True, exist_ok=True)
        log = self._directory / f"member{number}.log"
        arguments = {
            "--name": f"member{number}",
            "--data-dir": str(self._directory / f"member{number}"),
            "--listen-client-urls": client_url,
            "--advertise-client-urls": client_url,
            "--listen-peer-urls": peer_url,
            "--initial-advertise-peer-urls": peer_url,
            "--initial-cluster": everybody,
            "--log-level": "warn",
            **({"--initial-cluster-state": "existing"} if joins else {}),
            **self._options,
        }
        with log.open("wb") as output:
            return subprocess.Popen(
                [*self._prefix, str(self._binary), *(word for pair in arguments.items() for word in pair)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                process_group=self._process_group,
                env=self.environment,
            )

    def _await_leader(self, endpoint: str, deadline: float) -> None:
        with Client(endpoint, timeout=1.0) as client:
            while True:
                try:
                    if client.status().leader:
                        return
                except UnavailableError:
                    pass
                except AccessDeniedError:  # it serves, but only users
                    return
                if time.monotonic() > deadline:
                    self.stop()
                    raise TimeoutError(f"etcd at {endpoint} has no leader; its log is in {self._directory}")
                time.sleep(0.05)

    def signal(self, number: int, which: signal.Signals) -> None:
        """Kill, pause (SIGSTOP) or resume (SIGCONT) one member. Waits until it has ended or stopped, which on
        a busy machine can take longer than a request."""
        process = self._processes[number]
        process.send_signal(which)
        if which == signal.SIGKILL:
            process.wait()
        elif which == signal.SIGSTOP:
            while not stands_still(process.pid):
                time.sleep(0.001)

    def restart(self, number: int) -> None:
        """Start a member that was killed again, on its data. Returns before it serves."""
        assert self._processes[number].poll() is not None, f"member {number} still runs"
        self._processes[number] = self._start_member(number)

    def replace(self, number: int, seconds_max: float) -> None:
        """Remove a member, and add one with an empty directory in its place. Returns when that has caught up.
        Raises TimeoutError."""
        deadline = time.monotonic() + seconds_max
        with Client(self.endpoints[number]) as client:
            member_id = client.status().member_id
        self._change_members(number - 1, "remove", {"ID": str(member_id)}, deadline)
        self.signal(number, signal.SIGKILL)
        shutil.rmtree(self._directory / f"member{number}")
        self._change_members(number - 1, "add", {"peerURLs": [self._peers[number]]}, deadline)
        self._processes[number] = self._start_member(number, joins=True)
        while time.monotonic() < deadline:
            try:
                with Client(self.endpoints[number], timeout=1.0) as client:
                    client.get("caught up")  # a linearizable read waits for that
            except UnavailableError:
                continue
            return
        raise TimeoutError(f"the new etcd member has not caught up; its log is in {self._directory}")

    def add_learner(self) -> None:
        """Returns when it knows the leader. Raises TimeoutError."""
        deadline = time.monotonic() + START_SECONDS_MAX
        client_port, peer_port = free_ports(2)
        self.endpoints.append(f"127.0.0.1:{client_port}")
        self._peers.append(f"http://127.0.0.1:{peer_port}")
        self._change_members(0, "add", {"peerURLs": self._peers[-1:], "isLearner": True}, deadline)
        self._processes.append(self._start_member(len(self._processes), joins=True))
        self._await_leader(self.endpoints[-1], deadline)

    def _change_members(
        self, asked: int, change: str, request: Mapping[str, object], deadline: float
    ) -> None:
        """etcd refuses a change until its members have been connected for five seconds."""
        url = f"http://{self.endpoints[asked]}/v3/cluster/member/{change}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        while True:
            try:
                opener.open(url, json.dumps(request).encode(), timeout=START_SECONDS_MAX).close()
            except urllib.error.HTTPError as refused:
                with refused:
                    reason = refused.read().decode()
                if "unhealthy" not in reason or time.monotonic() > deadline:
                    raise TimeoutError(f"etcd did not {change} the member: {reason}") from refused
                time.sleep(0.1)
            else:
                return

    def stop(self, *, orderly: bool = False) -> None:
        """Stop all members. The default is SIGKILL: the data is rarely needed, and a clean stop takes
        seconds."""
        for process in self._processes:
            process.send_signal(signal.SIGTERM if orderly else signal.SIGKILL)
        for process in self._processes:
            process.wait()
        self._processes.clear()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def stands_still(process_id: int) -> bool:
    """Whether all threads of the process are stopped, or it has ended."""
    try:
        threads = psutil.Process(process_id).threads()
    except psutil.NoSuchProcess:
        return True
    for thread in threads:
        with suppress(psutil.NoSuchProcess):
            if psutil.Process(thread.id).status() not in _NOT_RUNNING:
                return False
    return True
