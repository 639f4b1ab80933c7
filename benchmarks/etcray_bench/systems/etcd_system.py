"""A real etcd. Clients are spread over all of its members, as its own client library does it."""

from __future__ import annotations

import subprocess
from pathlib import Path
from signal import Signals

from etcray.client import Client, EtcrayError
from etcray.config.option_table import OPTIONS
from etcray_bench.etcd import EtcdCluster
from etcray_bench.injection.interceptor import command_prefix
from etcray_bench.systems.spec import SystemSpec
from etcray_bench.systems.system import Actor, Process, System, SystemFailedError, answers


def flags_of(spec: SystemSpec) -> dict[str, str]:
    """The spec's options as etcd reads them: sizes in bytes, and durations with a unit."""
    flags = {}
    for name, value in spec.options:
        row = OPTIONS[name.replace("_", "-")]
        read = row.read(value)
        flags[f"--{row.name}"] = (
            f"{read}s" if isinstance(read, float) else "-1" if read == "off" else str(read)
        )
    return flags


class EtcdSystem(System):
    """An etcd cluster. Raises SystemFailedError if it does not start.

    Its processes are in the process group of a shell, which kills the group when its input closes. So none
    outlives the experiment, however that ends, and Ctrl-C does not reach them.
    """

    def __init__(self, spec: SystemSpec, directory: Path, binary: Path) -> None:
        super().__init__(spec)
        self._guard = subprocess.Popen(
            ["sh", "-c", "read end; kill -KILL 0"], stdin=subprocess.PIPE, process_group=0
        )
        self.rules = directory / "rules"
        self._cluster = EtcdCluster(
            directory,
            members=spec.members,
            binary=binary,
            process_group=self._guard.pid,
            options=flags_of(spec) | ({"--max-learners": str(spec.learners)} if spec.learners > 1 else {}),
            # Go listens with Multipath TCP, whose sockets take no packet filter.
            prefix=[*command_prefix(self.rules), "env", "GODEBUG=multipathtcp=0"]
            if spec.is_intercepted
            else (),
        )
        self._killed: set[int] = set()
        try:
            self._cluster.start()
            for _ in range(spec.learners):
                self._cluster.add_learner()
        except BaseException as error:
            self.stop()
            if isinstance(error, TimeoutError):
                raise SystemFailedError(str(error)) from error
            raise
        self.endpoints = tuple(self._cluster.endpoints[: spec.members])  # a learner refuses most requests

    def refresh_roles(self) -> None:
        leader = self._leader()
        processes = [Process(one) for one in self._cluster.process_ids]
        self._roles = {
            "leader": [processes[leader]],
            "followers": [process for number, process in enumerate(processes) if number != leader],
        }

    def actors(self) -> list[Actor]:
        roles = ["follower"] * self.spec.members + ["replica"] * self.spec.learners
        roles[self._leader()] = "leader"
        found = zip(roles, self._cluster.process_ids, self._cluster.endpoints, strict=True)
        return [Actor(f"member{number}", *one) for number, one in enumerate(found)]

    def _leader(self) -> int:
        """The number of the member that reports itself as the leader."""
        for number, endpoint in enumerate(self._cluster.endpoints):
            if number in self._killed:
                continue
            try:
                with Client(endpoint, timeout=2.0) as client:
                    status = client.status()
            except EtcrayError:
                continue
            if status.leader == status.member_id:
                return number
        raise SystemFailedError("no etcd member reports that it is the leader")

    def find(self, role: str) -> Process:
        leader, processes = self._leader(), self._cluster.process_ids
        followers = [number for number in range(len(processes)) if number not in (leader, *self._killed)]
        for number in {"leader": [leader], "follower": followers}.get(role, []):
            return Process(processes[number])
        raise SystemFailedError(f"etcd has no {role} now")

    def signal(self, process: Process, which: Signals) -> None:
        number = self._cluster.process_ids.index(process.id)
        self._cluster.signal(number, which)
        if which == Signals.SIGKILL:
            self._killed.add(number)

    def begin_healing(self) -> None:
        while self._killed:
            self._cluster.restart(self._killed.pop())

    def is_whole(self) -> bool:
        return all(answers(endpoint) for endpoint in self._cluster.endpoints)

    def stop(self) -> None:
        self._cluster.stop()
        assert self._guard.stdin is not None
        if not self._guard.stdin.closed:
            self._guard.stdin.close()
            self._guard.wait()
