"""Hosts of their own on this machine: each has a network address, a hostname, processes and files of its own,
and they reach each other, and nobody else, through a switch.

They are Linux namespaces that live as long as their first process. That is the host's power: whoever kills
it has the host gone at once, without a word to anybody.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

from etcray.support.processes import descendants, wait_until_gone
from tests.cluster.ray_nodes import FAST_HEALTH_CHECKS

NETWORK: Final = "10.99.0"
RAY_PORT: Final = 6379
PROGRAMS: Final = Path(sys.executable).parent

_POWER: Final = (
    "import signal; signal.signal(signal.SIGCHLD, signal.SIG_IGN); print(flush=True); signal.pause()"
)
"""A host's first process; orphans become its children, and it lets them go."""


class Hosts:
    """`count` of them, numbered from 1. Skips the test where the machine does not allow namespaces."""

    def __init__(self, count: int) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="eh-", dir="/tmp"))
        """The same path on every host, with other content: short, because Ray has sockets there."""
        self.running: list[subprocess.Popen[str]] = []
        """What ends with the hosts."""
        self._power: dict[int, int] = {}
        """The process id of each host's first process, as this machine counts."""
        try:
            self._switch = self._begin("--net")
            self._ip(self._switch, "link add switch type bridge")
            self._ip(self._switch, "link set switch up")
            for number in range(1, count + 1):
                self._add(number)
        except (OSError, subprocess.CalledProcessError) as error:
            self.end()
            pytest.skip(f"this machine allows no hosts of our own: {getattr(error, 'stderr', '') or error}")

    def _add(self, number: int) -> None:
        power = self._power[number] = self._begin("--net", "--uts", "--mount", "--pid", "--mount-proc")
        own = self.directory / f"host{number}"
        own.mkdir()
        self._ip(self._switch, f"link add port{number} type veth peer name eth0 netns {power}")
        self.plug(number)
        for order in ("link set lo up", f"addr add {self.address(number)}/24 dev eth0", "link set eth0 up"):
            self._ip(power, order)
        _run("nsenter", f"--target={power}", "--uts", "hostname", f"host{number}")
        _run("nsenter", f"--target={power}", "--mount", "mount", "--bind", str(own), str(self.directory))

    def _begin(self, *namespaces: str) -> int:
        """The process that keeps new namespaces."""
        process = subprocess.Popen(
            ["unshare", *namespaces, "--fork", "--kill-child", sys.executable, "-c", _POWER],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.running.append(process)
        assert process.stdout is not None
        assert process.stderr is not None
        if not process.stdout.readline():
            raise OSError(process.stderr.read().strip())
        return int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())

    def _ip(self, namespace: int, order: str) -> None:
        _run("nsenter", f"--target={namespace}", "--net", "ip", *order.split())

    @staticmethod
    def address(number: int) -> str:
        return f"{NETWORK}.{number}"

    def plug(self, number: int) -> None:
        """Connect a host with the others."""
        self._ip(self._switch, f"link set port{number} master switch up")

    def unplug(self, number: int) -> None:
        """What it sends, and what is sent to it, vanishes."""
        self._ip(self._switch, f"link set port{number} nomaster")

    def allow_only(self, number: int, ports: str) -> None:
        """A firewall that drops what comes to other TCP ports than Ray's and these."""
        if shutil.which("nft") is None:
            pytest.skip("nft is not on PATH")
        rules = (
            "add table inet firewall",
            "add chain inet firewall input { type filter hook input priority 0; policy drop; }",
            "add rule inet firewall input iif lo accept",
            "add rule inet firewall input ct state established accept",
            f"add rule inet firewall input tcp dport {{ {RAY_PORT}, 9999-19999, {ports} }} accept",
        )
        self.run(number, "nft", "; ".join(rules))

    def kill(self, number: int) -> None:
        """As if it had lost power."""
        os.kill(self._power[number], 9)

    def end_programs(self, number: int) -> None:
        """Kill what runs there in the background. The host stays."""
        processes = descendants(self._power[number])
        for process in processes:
            with suppress(ProcessLookupError):
                os.kill(process, 9)
        assert wait_until_gone(processes, 30.0) == []

    def start(self, number: int, *command: str) -> subprocess.Popen[str]:
        """Run a program there: one of Python's environment, if there is one of that name."""
        program = PROGRAMS / command[0]
        entered = ["nsenter", f"--target={self._power[number]}", "--net", "--uts", "--mount", "--pid", "--"]
        return subprocess.Popen(
            [*entered, str(program) if program.exists() else command[0], *command[1:]],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={
                **os.environ,
                **FAST_HEALTH_CHECKS,
                "RAY_worker_niceness": "0",  # as the manual advises where other programs keep a machine busy
                "PYTHONPATH": os.pathsep.join(path for path in sys.path if path),
                "RAY_TMPDIR": str(self.directory),
                "ETCRAY_RUN_DIR": str(self.directory / "run"),
            },
        )

    def run(self, number: int, *command: str) -> str:
        """What it printed, once it has ended well."""
        return self._end_well(self.start(number, *command))

    @staticmethod
    def _end_well(process: subprocess.Popen[str]) -> str:
        out, err = process.communicate(timeout=180)
        assert process.returncode == 0, f"{process.args!r}: {out[-2000:]}\n{err[-4000:]}"
        return out

    def start_ray(self, *numbers: int, head: int = 1) -> str:
        """Hosts take part in the Ray cluster of the head, which has to begin. Returns its address."""
        address = f"{self.address(head)}:{RAY_PORT}"
        if head in numbers:
            self._end_well(self._begin_ray(head, "--head", f"--port={RAY_PORT}", "--include-dashboard=false"))
        others = [self._begin_ray(number, f"--address={address}") for number in numbers if number != head]
        for started in others:
            self._end_well(started)
        return address

    def _begin_ray(self, number: int, *arguments: str) -> subprocess.Popen[str]:
        """Without processes that nobody needs here."""
        return self.start(
            number,
            "ray",
            "start",
            *arguments,
            f"--node-ip-address={self.address(number)}",
            "--num-cpus=2",
            "--object-store-memory=80000000",
            "--disable-usage-stats",
            "--node-manager-port=10000",
            "--object-manager-port=9999",
            "--no-monitor",
            "--include-log-monitor=false",
        )

    def end(self) -> None:
        """Idempotent."""
        for process in reversed(self.running):
            process.kill()
            process.communicate()
        self.running.clear()
        shutil.rmtree(self.directory, ignore_errors=True)


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, text=True)
