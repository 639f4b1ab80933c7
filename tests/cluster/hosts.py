"""Hosts of their own on this machine: each has a network address, a hostname, processes and files of its own,
and they reach each other, and nobody else, through a switch.

They are Linux namespaces that live as long as their first process. Killing it is a power loss. A host can
come back like a Kubernetes pod: with its disk, under a new address and hostname.

Once a host is killed, unplugged or told to stop, any actor's death is expected: see `etcray_bench.failures`.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pytest

from etcray.support.processes import wait_until_gone
from etcray_bench import failures
from tests.cluster.ray_nodes import FAST_HEALTH_CHECKS

NETWORK: Final = "10.99.0"
RAY_PORT: Final = 6379
PROGRAMS: Final = Path(sys.executable).parent
PROGRAM_SECONDS: Final = 180
"""For a program to end, or for Ray to start: more than the 120 s that `ray start` waits for a raylet."""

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
        self.addresses: dict[int, str] = {}
        """The current address of each host."""
        self._ports: dict[int, str] = {}
        self.variables: dict[str, str] = {}
        """For all programs. They override `FAST_HEALTH_CHECKS`."""
        self._boots = 0
        self._blocking: dict[int, subprocess.Popen[str]] = {}
        """The `ray start --block` of a host."""
        try:
            self._switch = self._begin("--net")
            self._ip(self._switch, "link add switch type bridge")
            self._ip(self._switch, "link set switch up")
            for number in range(1, count + 1):
                self._boot(number, self.address(number), f"host{number}")
        except (OSError, subprocess.CalledProcessError) as error:
            self.end()
            pytest.skip(f"this machine allows no hosts of our own: {getattr(error, 'stderr', '') or error}")

    def _boot(self, number: int, address: str, hostname: str) -> None:
        power = self._power[number] = self._begin("--net", "--uts", "--mount", "--pid", "--mount-proc")
        self._boots += 1
        self.addresses[number], self._ports[number] = address, f"port{self._boots}"
        own = self.disk(number)
        own.mkdir(exist_ok=True)
        self._ip(self._switch, f"link add {self._ports[number]} type veth peer name eth0 netns {power}")
        self.plug(number)
        for order in ("link set lo up", f"addr add {address}/24 dev eth0", "link set eth0 up"):
            self._ip(power, order)
        _run("nsenter", f"--target={power}", "--uts", "hostname", hostname)
        _run("nsenter", f"--target={power}", "--mount", "mount", "--bind", str(own), str(self.directory))

    def disk(self, number: int) -> Path:
        """Where the test finds what that host has in `directory`."""
        return self.directory / f"host{number}"

    def restart(self, number: int, *, same_name: bool = False) -> None:
        """Boot a host with its disk, a new address and a new hostname. It is killed first if it runs."""
        self.kill(number)
        for temporary in ("ray", "run"):
            shutil.rmtree(self.disk(number) / temporary, ignore_errors=True)
        boot = self._boots + 1
        self._boot(number, self.address(20 + boot), f"host{number}" + ("" if same_name else f"-{boot}"))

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
        """Until its first restart; see `addresses`."""
        return f"{NETWORK}.{number}"

    def plug(self, number: int) -> None:
        """Connect a host with the others."""
        self._ip(self._switch, f"link set {self._ports[number]} master switch up")

    def unplug(self, number: int) -> None:
        """What it sends, and what is sent to it, vanishes."""
        failures.expect("died")
        self._ip(self._switch, f"link set {self._ports[number]} nomaster")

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
        """As if it had lost power. Idempotent."""
        self._blocking.pop(number, None)
        if (power := self._power.pop(number, None)) is not None:
            failures.expect("died")
            os.kill(power, signal.SIGKILL)
            assert wait_until_gone([power], 60.0) == []

    def signal_ray(self, number: int) -> None:
        """Send SIGTERM to the host's `ray start --block`, as Kubernetes does to a pod that is deleted."""
        failures.expect("died")
        entered = self._blocking[number].pid
        os.kill(int(Path(f"/proc/{entered}/task/{entered}/children").read_text()), signal.SIGTERM)

    def terminate(self, number: int) -> None:
        """As `signal_ray`; the host is gone once Ray has ended."""
        self.signal_ray(number)
        self._blocking[number].wait(120)
        self.kill(number)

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
                **self.variables,
                "RAY_worker_niceness": "0",  # as the manual advises where other programs keep a machine busy
                "RAY_raylet_start_wait_time_s": "120",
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
        out, err = process.communicate(timeout=PROGRAM_SECONDS)
        assert process.returncode == 0, f"{process.args!r}: {out[-2000:]}\n{err[-4000:]}"
        return out

    def start_ray(
        self,
        *numbers: int,
        head: int = 1,
        options: Sequence[str] = (),
        block: bool = False,
        stock: bool = False,
    ) -> str:
        """Hosts join the Ray cluster of the head, which starts first. Returns its address. `options` are for
        `ray start`; with `block` it stays in the foreground, as under KubeRay. With `stock` it is Ray's own
        command with its own agents, which take seconds of CPU to start."""
        address = f"{self.addresses[head]}:{RAY_PORT}"
        as_head = ("--head", f"--port={RAY_PORT}", "--include-dashboard=false")
        for group, role in (
            ({head} & set(numbers), as_head),
            (set(numbers) - {head}, (f"--address={address}",)),
        ):
            started = {number: self._begin_ray(number, block, stock, *role, *options) for number in group}
            for number, process in started.items():
                if block:
                    self._wait_for_ray(number, process)
                else:
                    self._end_well(process)
        return address

    def _wait_for_ray(self, number: int, process: subprocess.Popen[str]) -> None:
        self._blocking[number] = process
        self.running.append(process)
        log = self.disk(number) / "ray.log"
        deadline = time.monotonic() + PROGRAM_SECONDS
        while "Ray runtime started" not in (printed := log.read_text()):
            assert process.poll() is None, printed + self._raylet_log(number)
            assert time.monotonic() < deadline, printed + self._raylet_log(number)
            time.sleep(0.1)

    def _raylet_log(self, number: int) -> str:
        """Its end: `ray start` does not say why a raylet has stopped."""
        logs = sorted(self.disk(number).glob("ray/session_2*/logs/raylet.*"))
        return "".join(f"\n{log.name}: {log.read_text(errors='replace')[-3000:]}" for log in logs)

    def _begin_ray(self, number: int, block: bool, stock: bool, *arguments: str) -> subprocess.Popen[str]:
        """Without processes that nobody needs here."""
        (self.disk(number) / "ray.log").write_text("")
        ray = (str(PROGRAMS / "ray"),) if stock else (sys.executable, "-m", "tests.cluster.ray_command")
        blocking = ("sh", "-c", f'exec "$@" --block >{self.directory}/ray.log 2>&1', "ray")
        return self.start(
            number,
            *(blocking if block else ()),
            *ray,
            "start",
            f"--node-ip-address={self.addresses[number]}",
            "--num-cpus=2",
            "--object-store-memory=80000000",
            "--disable-usage-stats",
            "--node-manager-port=10000",
            "--object-manager-port=9999",
            "--no-monitor",
            "--include-log-monitor=false",
            *arguments,
        )

    def end(self) -> None:
        """Idempotent."""
        failures.expect("died")
        for process in reversed(self.running):
            process.kill()
        # A program outlives its `nsenter`, and keeps the pipes open until its host has ended.
        for process in reversed(self.running):
            process.communicate()
        self.running.clear()
        shutil.rmtree(self.directory, ignore_errors=True)


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, text=True)
