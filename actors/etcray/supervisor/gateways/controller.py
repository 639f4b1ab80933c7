"""In a joined Ray cluster: keeps a gateway on each machine that is not idle, as machines come and go."""

from __future__ import annotations

from collections import defaultdict
from math import inf
from typing import Final

from etcray.config.gateway_plan import gateways_on
from etcray.protocol.spec import NodePin
from etcray.supervisor.gateways.idle_machines import IdleMachines, Machine
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.placement.autoscaling import Usage
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.placement.matching import pins_of, suited
from etcray.supervisor.records import GatewayRecord
from etcray.supervisor.spec_store import SpecStore
from etcray.supervisor.supervision import Phase
from etcray.support.event_log import Note

IDLE_STOP_SECONDS: Final = 3.0
"""The time that an idle machine's gateway gets to finish a request that has just arrived."""

FRESH_SECONDS: Final = 3.0
"""The greatest age of the counters by which a gateway is stopped as idle."""


class GatewayController:
    """Used only by the supervisor's control loop."""

    def __init__(self, lifecycle: Lifecycle, spec_store: SpecStore, machines: Machines, note: Note) -> None:
        self._lifecycle = lifecycle
        self._spec_store = spec_store
        self._machines = machines
        self._note = note
        self._living: object = None
        """The list of nodes that was last handled."""
        self._served: tuple[NodePin, ...] = ()
        self._gateways = spec_store.launch.gateways
        self._policy: IdleMachines | None = None
        self._usage: Usage | None = None
        """The last observation that the policy has seen."""
        self._idle: frozenset[str] = frozenset()
        """The addresses of idle machines."""
        self._requests: dict[str, int] = {}
        """Each gateway's request count at that observation."""

    def turn(self, usage: Usage | None) -> None:
        """Stop the gateways of machines that are gone or idle, and start one on each other machine."""
        self._follow_spec(is_first=True)  # the log's settings may ask for other gateways than the start did
        launch = self._spec_store.launch
        living = self._machines.living
        if launch.gateway_plan is None or (living is self._living and usage is self._usage):
            return
        self._living = living
        served = {one.pin.address for one in launch.gateways if one.pin}
        awaited = [node for node in self._machines.awaited if node["NodeManagerAddress"] in served]
        nodes = suited([*awaited, *living], self._spec_store.settings.placement.gateways_on)
        if usage is not self._usage:
            self._usage = usage
            ids = defaultdict(list)
            for node in nodes:
                ids[node["NodeManagerAddress"]].append(node["NodeID"])
            self._idle = frozenset() if usage is None else self._find_idle(ids, usage)
        seen = pins_of(node for node in nodes if node["NodeManagerAddress"] not in self._idle)
        if not seen or seen == self._served:
            return
        self._served = seen
        self._spec_store.serve_by(gateways_on(launch.gateway_plan, seen, launch.gateways))
        self._follow_spec(is_first=False)

    def _follow_spec(self, *, is_first: bool) -> None:
        launch = self._spec_store.launch
        before, now, self._gateways = self._gateways, launch.gateways, launch.gateways
        if now is before:
            return
        kept = set(before) & set(now)
        has_room = not is_first and launch.gateway_plan is not None and len(now) < launch.gateway_plan.limit
        for gateway in before:
            if gateway not in kept and has_room and self._lifecycle.records[gateway.name].is_stranded:
                self._lifecycle.release(gateway.name)  # its machine needs it again if it was only cut off
            elif gateway not in kept:
                is_idle = gateway.key in self._idle
                if is_idle:
                    self._note("gateway_idle", who=gateway.name)
                self._lifecycle.dismiss(gateway.name, seconds=IDLE_STOP_SECONDS if is_idle else 0.0)
        for gateway in now:
            if gateway not in kept:
                self._lifecycle.adopt(
                    GatewayRecord(self._spec_store.identity.name, gateway, is_first=is_first)
                )

    def _find_idle(self, ids: dict[str, list[str]], usage: Usage) -> frozenset[str]:
        """`ids` maps each address to its Ray nodes."""
        gateways = {
            one.spec.key: one for one in self._lifecycle.records.values() if isinstance(one, GatewayRecord)
        }
        requests = {key: one.counters.requests for key, one in gateways.items() if one.counters is not None}
        machines = {}
        for address in sorted(ids):
            gateway = gateways.get(address)
            live = [node for node in ids[address] if node in usage.nodes]  # a draining node starts no actor
            has_clients = gateway is not None and (
                self._has_clients(gateway) or requests.get(address) != self._requests.get(address)
            )
            machines[address] = Machine(
                is_in_use=has_clients
                or not usage.in_use.isdisjoint(live if gateway is None else ids[address]),
                is_serving=gateway is not None and gateway.is_serving,
                awaits_poll=gateway is not None and self._awaits_poll(gateway),
                idle_seconds=min((usage.nodes[node].idle_seconds for node in live), default=inf),
                is_shared=not usage.shared.isdisjoint(live),
            )
        self._requests = requests
        self._policy = self._policy or IdleMachines(usage.timeout)
        return self._policy.update(machines, usage.time)

    def _awaits_poll(self, gateway: GatewayRecord) -> bool:
        """Whether to wait for the gateway's next poll before stopping it. A silent gateway is not waited for,
        or it would never be stopped."""
        if not gateway.is_serving or gateway.status_calls > 1:
            return False
        return self._lifecycle.clock() - gateway.state.last_answer > FRESH_SECONDS

    def _has_clients(self, gateway: GatewayRecord) -> bool:
        """A starting gateway counts as having clients."""
        state = gateway.state
        if state.phase is not Phase.SERVING:
            return not state.problem
        return gateway.counters is None or gateway.counters.has_clients
