"""An etcray cluster in a process of its own; see `host`."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from signal import Signals
from typing import Any, Final

import msgspec

from etcray.protocol.conditions import Condition, Severity
from etcray.protocol.raft_events import EventRow
from etcray_bench import failures
from etcray_bench.injection.interceptor import command_prefix
from etcray_bench.load import Load, LoadError, Part, Progress
from etcray_bench.load.processes import Job, OnEdge, OnProgress
from etcray_bench.meters.files import Records
from etcray_bench.network import Network
from etcray_bench.results.records import RoleUse, Value
from etcray_bench.systems.hosted import HostedProcess, packed, unpacked
from etcray_bench.systems.machines import Reading, read_machine
from etcray_bench.systems.spec import SystemSpec
from etcray_bench.systems.system import WORKING_ROLES, Actor, Hit, Process, System, SystemFailedError

START_SECONDS_MAX: Final = 180.0
"""This limits the wait for what a launch does not wait for: the history, and members beyond a quorum."""
STOP_SECONDS_MAX: Final = 180.0
"""This is longer than `Cluster.stop` can take, because killing the host would leave its actors in a joined
Ray."""
PROGRESS_SECONDS: Final = 1.0


class _HostedMeters:
    """See `system.Meters`."""

    def __init__(self, host: HostedProcess) -> None:
        self._host = host

    def open_window(self, lag_seconds: float, trace_from: float, trace_until: float) -> list[int]:
        return self._totals("open_window", lag_seconds, trace_from, trace_until)

    def close_window(self) -> list[int]:
        return self._totals("close_window")

    def read_records(self) -> list[Records]:
        return [records for node in self._ask("read_records") for records in node]

    def raft_events(self) -> list[EventRow]:
        return list(unpacked(self._host.ask("raft_events")["rows"]))

    def _totals(self, function: str, *arguments: float) -> list[int]:
        return [sum(counts) for counts in zip(*self._ask(function, *arguments), strict=True)]

    def _ask(self, function: str, *arguments: float) -> Any:
        return unpacked(self._host.ask("meters", function=function, arguments=arguments)["nodes"])


class EtcraySystem(System):
    """With an `address`, the system runs in that Ray cluster. Raises SystemFailedError if it does not
    start."""

    def __init__(self, spec: SystemSpec, directory: Path, address: str = "") -> None:
        super().__init__(spec)
        self.cluster_name = f"lab-{secrets.token_hex(4)}"
        """Random, so that several experiments can share a Ray cluster."""
        self._address = address
        self._status: dict[str, Any] = {}
        self._killed: set[Process] = set()
        """Killed processes. The status lists them until the supervisor has noticed."""
        self._members: dict[Process, str] = {}
        """The name of each member's process that `status` has seen."""
        self._generators: list[str] = []
        """The names of the nodes that ran the last load."""
        directory.mkdir(parents=True, exist_ok=True)
        where = {
            "name": self.cluster_name,
            "data_dir": str(directory.absolute() / "data"),
            "address": address,
        }
        arguments = [msgspec.json.encode(each).decode() for each in (asdict(spec), where)]
        self.environment = {"ETCRAY_RUN_DIR": str(directory.absolute() / "run")}
        """With it, a command finds the cluster by its name."""
        self.rules = directory / "rules"
        prefix = command_prefix(self.rules) if spec.is_intercepted else []
        self._host = HostedProcess(
            "etcray_bench.systems.host", arguments, self.environment, directory / "host.log", prefix=prefix
        )
        self.meters = _HostedMeters(self._host)
        try:
            started = self._host.read_response()
            self.endpoints = tuple(started["endpoints"])
            self.access, self.warnings = started["access"], started["warnings"]
            self.await_whole(START_SECONDS_MAX)
            self.refresh_roles()
        except BaseException:
            self.stop()
            raise

    @property
    def process_id(self) -> int:
        """Of the host. The processes of its own Ray are below it."""
        return self._host.process.pid

    def ask(self, do: str, **arguments: Any) -> dict[str, Any]:
        """See `host`. Raises SystemFailedError with the host's reason."""
        return self._host.ask(do, **arguments)

    def status(self) -> dict[str, Any]:
        """The result is what `etcray status --json` prints."""
        found: dict[str, Any] = self.ask("status")["status"]
        self._members |= {
            Process(one["process_id"], one["ray_node"]): one["name"] for one in found["members"]
        }
        return found

    # --- observing --------------------------------------------------------------------------------

    def refresh_roles(self) -> None:
        response = self.ask("status")
        self._status = response["status"]
        roles = {**_roles_in(self._status), "ray": [Process(one) for one in response["ray"]]}
        self._roles = {role: processes for role, processes in roles.items() if processes}

    def _usage(self, groups: Mapping[str, Sequence[Process]]) -> Mapping[str, RoleUse]:
        if not self._address:
            return super()._usage(groups)
        return {name: RoleUse(**use) for name, use in self.ask("usage", roles=groups)["usage"].items()}

    def private_bytes(self) -> Mapping[str, int]:
        if self._address:
            raise SystemFailedError("private memory is measured on this machine only: leave out --address")
        return super().private_bytes()

    def readings(self, load: Load) -> list[Reading]:
        if not self._address:
            return super().readings(load)
        workers = [one for role in WORKING_ROLES for one in self._roles.get(role, ())]
        found = self.ask("readings", workers=workers, others=self._roles["supervisor"])["readings"]
        return [*(Reading(**one) for one in found), read_machine([os.getpid(), self._host.process.pid], 0)]

    def actors(self) -> list[Actor]:
        status = self.status()
        found = [Actor("supervisor", "supervisor", status["supervisor"]["process_id"])]
        for one in status["members"]:
            role = "replica" if one["learner"] else "leader" if one["id"] == status["leader"] else "follower"
            found.append(Actor(one["name"], role, one["process_id"]))
        for one, endpoint in zip(status["gateways"], self.endpoints, strict=True):
            found.append(Actor(one["name"], "gateway", one["process_id"], endpoint))
        found += [Actor(one["name"], "history", one["process_id"]) for one in _histories_in(status)]
        return [one for one in found if one.process]

    def threads(self) -> list[tuple[int, int, str]]:
        return [tuple(one) for one in self.ask("threads")["threads"]]

    def conditions(self) -> list[Condition]:
        if (found := self.ask("conditions")["conditions"]) is None:
            return [Condition(name="no answer", severity=Severity.WARNING, message="")]
        return msgspec.convert(found, list[Condition])

    def hardware(self) -> dict[str, Value]:
        if not self._address:
            return {}
        nodes = self.ask("hardware")["nodes"]
        return {"ray_nodes": len(nodes), "hardware": "; ".join(f"{name}: {text}" for name, text in nodes)}

    def places(self) -> str:
        if not self._address:
            return ""
        status = self._status
        parts = [(one["role"], one["node"]) for one in status["members"]]
        parts += [("gateway", one["node"]) for one in status["gateways"]]
        parts += [("history", one["node"]) for one in _histories_in(status)]
        parts += [("generator", node) for node in self._generators]
        nodes = sorted({node for _, node in parts})
        return "; ".join(f"{node}: {', '.join(role for role, at in parts if at == node)}" for node in nodes)

    # --- faults -----------------------------------------------------------------------------------

    def find(self, role: str) -> Process:
        found = _roles_in(self.status()).get("followers" if role == "follower" else role, [])
        for process in found:
            if process not in self._killed:
                return process
        raise SystemFailedError(f"the cluster has no {role} now")

    def signal(self, process: Process, which: Signals) -> None:
        if which == Signals.SIGKILL:
            self._killed.add(process)
            failures.expect("died", process=process.id)
        if process in self._members:
            self.hits.append(Hit(time.perf_counter(), self._members[process]))
        self.ask("signal", process=process, which=which)

    def collect_failures(self) -> None:
        if self._address:
            failures.add_events(self.ask("events")["lines"])

    def is_whole(self) -> bool:
        status = self.status()
        members = status["members"]
        leaders = {member["leader"] for member in members}
        histories = [one for one in _histories_in(status) if one is status["history"] or one["process_id"]]
        return (
            status["serving"]
            and all(one["phase"] == "serving" for one in (*members, *status["gateways"]))
            and all(member["ready"] and member["silent_seconds"] < 1.0 for member in members)
            and all(one["phase"] == "serving" and one["is_following"] for one in histories)
            and all(self._killed.isdisjoint(processes) for processes in _roles_in(status).values())
            and len(leaders) == 1
            and 0 not in leaders
        )

    def slow(self, role: str, *, disk_ms: float, peer_ms: float) -> None:
        at = time.perf_counter()
        self.hits.append(Hit(at, self.ask("slow", role=role, disk_ms=disk_ms, peer_ms=peer_ms)["member"]))

    def set_network(self, network: Network | None) -> None:
        self.ask("network", network="" if network is None else network.encode())

    def begin_schedule(self) -> tuple[float, Mapping[str, str]]:
        found = self.ask("begin_schedule")
        return time.perf_counter() - (time.time() - found["began"]), found["sites"]

    def counts(self) -> dict[str, float]:
        return self.ask("counts")

    # --- load -------------------------------------------------------------------------------------

    def generate(
        self, load: Load, job: Job, on_edge: OnEdge, on_progress: OnProgress, *, is_foreign: bool
    ) -> list[Part]:
        """In a joined Ray, the edges are timed here from the generators' start, so the nodes' clocks need not
        agree."""
        if not self._address:
            return super().generate(load, job, on_edge, on_progress, is_foreign=is_foreign)
        most = 1 if load.workload == "watch" else load.clients
        started = self.ask("generate", job=packed(job), least=load.processes, most=most, access=self.access)
        self._generators, begun = started["nodes"], time.perf_counter()
        for phase, seconds in (("warm-up", load.warmup_seconds), ("run", load.seconds)):
            while (left := begun + seconds - time.perf_counter()) > 0:
                on_progress(Progress(phase=phase, seconds=seconds - left, of_seconds=seconds))
                time.sleep(min(left, PROGRESS_SECONDS))
            begun += seconds
            on_edge()
        outcomes: list[Part | LoadError] = unpacked(self.ask("collect")["outcomes"])
        for error in outcomes:
            if isinstance(error, LoadError):
                raise error
        parts = [part for part in outcomes if isinstance(part, Part)]
        return [part._replace(started_monotonic=begun - load.seconds) for part in parts]

    # --- the end ----------------------------------------------------------------------------------

    def stop(self) -> None:
        if not self._host.end_input(STOP_SECONDS_MAX):
            os.killpg(self._host.process.pid, Signals.SIGKILL)  # the processes of its own Ray die with it
        self._host.close()


def _histories_in(status: Mapping[str, Any]) -> list[Any]:
    return [one for one in (status["history"], *status.get("history_standbys", ())) if one]


def _roles_in(status: Mapping[str, Any]) -> dict[str, list[Process]]:
    """The processes by role. If two members claim to lead, the higher term wins. Learners come last."""
    members = sorted(status["members"], key=lambda member: member["learner"])
    leaders = sorted((one for one in members if one["role"] == "leader"), key=lambda one: one["term"])[-1:]
    roles = {
        "leader": leaders,
        "followers": [one for one in members if one not in leaders],
        "gateway": status["gateways"],
        "history": _histories_in(status),
        "supervisor": [status["supervisor"]],
    }
    return {
        role: [Process(one["process_id"], one["ray_node"]) for one in actors if one["process_id"]]
        for role, actors in roles.items()
    }
