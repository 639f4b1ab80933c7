"""The process that launches one of the laboratory's etcray clusters.

    python -m etcray_bench.systems.host SPEC WHERE

SPEC is a `SystemSpec` as JSON; WHERE has `name`, `data_dir` and `address`. The process prints
{"endpoints": ...} once the cluster serves. It then answers each JSON line on standard input, such as
{"do": "status"}, with the result of that `do_` method of `Host`.

When its input ends, it stops the cluster and removes its data from all nodes. Every long wait here watches
for that, so an interrupted experiment leaves nothing behind.
"""

from __future__ import annotations

import json
import select
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TextIO

import msgspec

from etcray import Cluster
from etcray.config.client_tls import files_for_own_clients
from etcray.config.gateway_plan import compose_gateway
from etcray.config.gateways import free_ports
from etcray.config.option_table import LaunchOptions, options_from
from etcray.launching.launch import FACTORIES, Factories
from etcray.protocol.spec import GatewaySpec
from etcray.protocol.status import ClusterStatus
from etcray.runtime import ray_connection, ray_runtime
from etcray.runtime.log_readers import ClusterLogs, raft_events_of
from etcray.supervisor.placement.matching import ANY, pin_of, suited
from etcray_bench.meters import files
from etcray_bench.meters.member import MeteredMemberActor
from etcray_bench.systems import actors, agents
from etcray_bench.systems.hosted import answer_lines, own_stdout, packed, send_error, send_response
from etcray_bench.systems.spec import SystemSpec
from etcray_bench.systems.system import Process, SystemFailedError

if TYPE_CHECKING:
    from etcray_bench.systems.slowed import Control

READY_SECONDS: Final = 120.0
CALL_SECONDS_MAX: Final = 120.0
COLLECT_SECONDS_MAX: Final = 600.0
REMOVE_SECONDS_MAX: Final = 30.0
LOOK_SECONDS_MAX: Final = 2.0
POLL_SECONDS: Final = 0.2


class Host:
    """Runs the commands for one cluster."""

    def __init__(self, cluster: Cluster, spec: SystemSpec, *, is_joined: bool) -> None:
        self._cluster, self._spec, self._is_joined = cluster, spec, is_joined
        self._observers: dict[str, Any] = {}
        """The observer of each node."""
        self._generators: dict[tuple[int, str], Any] = {}
        """The generators by part and node. They are kept for the next load."""
        self._generating: dict[Process, Any] = {}
        """The generators of the current load."""
        self._paused: set[Process] = set()
        self._control: Control | None = None
        self._events: ClusterLogs | None = None
        self._directory = str(Path(cluster.status().members[0].data_directory).parent)
        self._metered: set[str] = set()
        """The nodes that have had a member."""

    def answer(self, command: Mapping[str, Any]) -> dict[str, Any]:
        arguments = {name: value for name, value in command.items() if name != "do"}
        found: dict[str, Any] = getattr(self, f"do_{command['do']}")(**arguments)
        return found

    def do_status(self) -> dict[str, Any]:
        """The cluster's status, and the processes of its own Ray."""
        return {"status": msgspec.to_builtins(self._cluster.status()), "ray": own_ray_processes()}

    def do_conditions(self) -> dict[str, Any]:
        """They are None if the supervisor does not answer in time."""
        status = self._cluster.look(LOOK_SECONDS_MAX)
        return {"conditions": status and msgspec.to_builtins(status.conditions)}

    def do_threads(self) -> dict[str, Any]:
        return {"threads": actors.threads_of(self._cluster.name)}

    def do_events(self) -> dict[str, Any]:
        """The new lines of the event log, from all nodes."""
        if self._events is None:
            self._events = ClusterLogs(self._cluster.status(), self._cluster.look)
        return {"lines": self._events()}

    def do_raft_events(self) -> dict[str, Any]:
        return {"rows": packed(raft_events_of(self._cluster.status()))}

    def do_meters(self, function: str, arguments: Sequence[float]) -> dict[str, Any]:
        """Call a function of `meters.files` on each node of the members."""
        call = partial(getattr(files, function), self._directory, *arguments)
        if not self._is_joined:
            return {"nodes": packed([call()])}
        self._metered |= {one.ray_node for one in self._cluster.status().members if one.ray_node}
        return {"nodes": packed(get([self._observer(node).run.remote(call) for node in self._metered]))}

    def do_usage(self, roles: Mapping[str, Sequence[tuple[int, str]]]) -> dict[str, Any]:
        """CPU time and memory, read on the node of each process."""
        calls = [
            (role, self._observer(node).use_of.remote([process_id]))
            for role, processes in roles.items()
            for process_id, node in processes
        ]
        usage: dict[str, dict[str, float]] = {}
        for (role, _), use in zip(calls, get([call for _, call in calls]), strict=True):
            total = usage.get(role, {})
            usage[role] = {name: total.get(name, 0) + value for name, value in asdict(use).items()}
        return {"usage": usage}

    def do_readings(
        self, workers: Sequence[tuple[int, str]], others: Sequence[tuple[int, str]]
    ) -> dict[str, Any]:
        """One reading for each node that has any of these processes, or a generator."""
        groups = ([*workers, *self._generating], others)
        calls = [
            self._observer(node).read.remote(*([one for one, at in group if at == node] for group in groups))
            for node in sorted({node for group in groups for _, node in group})
        ]
        return {"readings": [asdict(reading) for reading in get(calls)]}

    def do_hardware(self) -> dict[str, Any]:
        """The name and the machine of each node that has an actor or a generator."""
        used = {one.ray_node for one in self._cluster.status().actors} | {
            node for _, node in self._generating
        }
        nodes = [node for node in ray_runtime.living_nodes() if node["NodeID"] in used]
        texts = get([self._observer(node["NodeID"]).describe.remote() for node in nodes])
        return {"nodes": sorted(zip((pin_of(node).name for node in nodes), texts, strict=True))}

    def _observer(self, node: str) -> Any:
        if node not in self._observers:
            self._observers[node] = ray_runtime.actor_on(node, agents.Observer)
        return self._observers[node]

    def do_signal(self, process: tuple[int, str], which: int) -> dict[str, Any]:
        target = Process(*process)
        (self._paused.add if which == signal.SIGSTOP else self._paused.discard)(target)
        if self._is_joined:
            ray_runtime.answer_of(self._observer(target.node).signal.remote(target.id, which))
        else:
            agents.send_signal(target.id, which)
        return {}

    def do_slow(self, role: str, disk_ms: float, peer_ms: float) -> dict[str, Any]:
        return {"member": self._slowing().slow(role, disk_ms, peer_ms)}

    def do_network(self, network: str) -> dict[str, Any]:
        self._slowing().set_network(network)
        return {}

    def do_begin_schedule(self) -> dict[str, Any]:
        began, sites = self._slowing().begin_schedule()
        return {"began": began, "sites": sites}

    def do_counts(self) -> dict[str, Any]:
        return self._slowing().counts()

    def _slowing(self) -> Control:
        if not self._spec.can_be_slowed:
            raise SystemFailedError("the cluster was not started with the option can_be_slowed")
        if self._control is None:
            from etcray_bench.systems.slowed import Control

            self._control = Control(self._cluster)
        return self._control

    def do_generate(self, job: str, least: int, most: int, access: Mapping[str, str]) -> dict[str, Any]:
        """Start a load. If `least` is above 1, that is the number of generators. Otherwise each node gets
        one generator, but there are at most `most` of them."""
        able = nodes_for("generators_on", self._spec.generators_on)
        nodes = [able[part % len(able)] for part in range(least if least > 1 else min(most, len(able)))]
        keys = [(part, str(node["NodeID"])) for part, node in enumerate(nodes)]
        for key in set(keys) - set(self._generators):
            self._generators[key] = ray_runtime.actor_on(key[1], agents.Generator)
        used = {actor.ray_node for actor in self._cluster.status().actors} | {node for _, node in keys}
        get([self._observer(node).use_of.remote([]) for node in used if node])  # started before the load
        ids = get([self._generators[key].connect.remote(job, key[0], len(keys), access) for key in keys])
        self._generating = {
            Process(one, key[1]): self._generators[key] for one, key in zip(ids, keys, strict=True)
        }
        get([generator.begin.remote() for generator in self._generating.values()])
        return {"nodes": [pin_of(node).name for node in nodes]}

    def do_collect(self) -> dict[str, Any]:
        """Wait for the generators; returns each one's part or error."""
        calls = [generator.collect.remote() for generator in self._generating.values()]
        return {"outcomes": packed(get(calls, COLLECT_SECONDS_MAX))}

    def close(self) -> None:
        """Resume paused processes and end the helper actors. Call this before the cluster stops."""
        for process in list(self._paused):
            self.do_signal(process, signal.SIGCONT)
        for actor in (*self._generators.values(), *self._observers.values()):
            ray_runtime.end_actor(actor)
        if self._control is not None:
            self._control.close()


def check_input(*_: object) -> None:
    """Exits if the experiment has ended."""
    poll = select.poll()
    poll.register(sys.stdin, select.POLLHUP)
    if poll.poll(0):
        sys.exit()


def get(references: list[Any], seconds_max: float = CALL_SECONDS_MAX) -> list[Any]:
    """Wait for the results like `ray.get`, but exit if the experiment ends meanwhile."""
    import ray

    deadline = time.monotonic() + seconds_max
    while references and ray.wait(references, num_returns=len(references), timeout=POLL_SECONDS)[1]:
        check_input()
        if time.monotonic() > deadline:
            raise SystemFailedError(f"a Ray node has not answered for {seconds_max:.0f} s")
    return list(ray.get(references))


def nodes_for(variable: str, words: str) -> list[dict[str, Any]]:
    """The nodes that match, this one first. Raises SystemFailedError if there are none."""
    found = suited(
        ray_runtime.nodes_from_here(), [word for word in words.split(",") if word not in ("", ANY)]
    )
    if not found:
        raise SystemFailedError(f"{variable}: no live Ray node matches {words}")
    return found


def spread_gateways(spec: SystemSpec) -> tuple[GatewaySpec, ...]:
    """Place gateways on the nodes in turn, each on a free port. `etcray up` starts only one per machine."""
    able = nodes_for("gateways_on", str(spec.keywords.get("gateways_on", "")))[: spec.gateways]
    pins = [pin_of(node) for node in able]
    asked = [(node["NodeID"], free_ports, spec.gateways, node["NodeManagerAddress"]) for node in able]
    ports = get([ray_runtime.run_on(*call) for call in asked])
    places = [(index, index % len(able)) for index in range(spec.gateways)]
    return tuple(
        compose_gateway(index, pins[at].address, ports[at][index], pins[at], ()) for index, at in places
    )


def own_ray_processes() -> list[int]:
    """The server processes, without workers, of a Ray that this process started."""
    import ray._private.worker as worker

    node: Any = worker._global_node
    if node is None:
        return []
    return [info.process.pid for found in node.all_processes.values() for info in found]


def factories_of(spec: SystemSpec) -> Factories:
    if spec.can_be_slowed:
        from etcray_bench.systems import slowed

        return slowed.FACTORIES
    return (lambda: MeteredMemberActor, *FACTORIES[1:])


def options_of(spec: SystemSpec, name: str, data_dir: str, address: str) -> LaunchOptions:
    """Gateways listen on loopback, or in a joined Ray on their nodes' addresses."""
    listen = ":0" if address else "127.0.0.1:0"  # without a host, a protected Ray's gateways are guarded
    where = {"name": name, "data_dir": data_dir, "address": address or None, "listen": listen}
    options = options_from(spec.keywords | where)
    return replace(options, placed_gateways=spread_gateways(spec)) if address else options


def remove_data(data_dir: str, name: str) -> None:
    nodes = [str(node["NodeID"]) for node in ray_runtime.living_nodes()]
    tasks = [ray_runtime.run_on(node, agents.remove_data, data_dir, name) for node in nodes]
    ray_runtime.wait_for(tasks, REMOVE_SECONDS_MAX)


def serve(spec: SystemSpec, where: Mapping[str, str], answers: TextIO) -> None:
    steps: list[str] = []
    with ExitStack() as stack:
        try:
            if where["address"]:
                stack.callback(ray_connection.leave, ray_connection.join(where["address"]))
                stack.callback(remove_data, where["data_dir"], where["name"])
            options, factories = options_of(spec, **where), factories_of(spec)
            cluster = stack.enter_context(
                Cluster.launch_with(options, tell=steps.append, factories=factories)
            )
            stack.callback(cluster.stop, accept_data_loss=True)
            status: ClusterStatus = cluster.wait_ready(READY_SECONDS, watch=check_input)
            for number in range(spec.learners):
                cluster.add_member(f"learner{number + 1}", learner=True, tell=check_input)
            host = Host(cluster, spec, is_joined=bool(where["address"]))
            stack.callback(host.close)
        except Exception as error:
            send_error(answers, error)
            return
        scheme = "" if status.client_tls is None else "https://"
        started = {
            "endpoints": [scheme + gateway.address for gateway in status.gateways],
            "access": files_for_own_clients(status),
            "warnings": [step for step in steps if step.startswith("warning: ")],
        }
        send_response(answers, started)
        answer_lines(answers, host.answer)


def main() -> None:
    serve(msgspec.json.decode(sys.argv[1], type=SystemSpec), json.loads(sys.argv[2]), own_stdout())


if __name__ == "__main__":
    main()
