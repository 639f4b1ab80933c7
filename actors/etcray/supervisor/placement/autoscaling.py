"""The supervisor's side of Ray's autoscaler: observes how nodes are used, and requests nodes for members.

Calls to the GCS block while it is unreachable, so they have a thread of their own. It exchanges immutable
values with the control loop: `Needs` in, `Usage` out.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from etcray.protocol.spec import ClusterSpec, gateway_actor_name
from etcray.protocol.status import MemberReport
from etcray.runtime import autoscaler
from etcray.runtime.autoscaler import NodeUsage
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.placement.matching import suited
from etcray.supervisor.records import GatewayRecord, members_of
from etcray.support.event_log import Note

POLL_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 10.0
ACTORS_SECONDS: Final = 10.0
"""Ray's actor table can be large. It is read at most this often, or twice per idle timeout."""
GATEWAY_IDLE_SECONDS: Final = 30.0
"""The default of `--gateway-idle-timeout` in a Ray cluster with an autoscaler."""


@dataclass(frozen=True, slots=True)
class Needs:
    """What the cluster needs of Ray's nodes, which are given by id."""

    nodes: int = 0
    """The number of nodes: one for each member."""
    own: str = ""
    """The supervisor's node."""
    with_members: frozenset[str] = frozenset()
    kept: frozenset[str] = frozenset()
    """Nodes with a member, the history or the supervisor, even while that actor is down."""


@dataclass(frozen=True, slots=True)
class Usage:
    """One observation of Ray's nodes, which are given by id."""

    time: float
    """A reading of `time.monotonic`."""
    timeout: float
    """Seconds after which an unused gateway is stopped."""
    nodes: Mapping[str, NodeUsage]
    in_use: frozenset[str]
    """Nodes that run anything other than gateways."""
    shared: frozenset[str]
    """Nodes that run a gateway of another cluster."""


class Autoscaling:
    """`turn` is for the control loop; `usage` and `described` may be read from any thread."""

    def __init__(self, spec: ClusterSpec, machines: Machines, note: Note) -> None:
        self.usage: Usage | None = None
        """The latest observation of the nodes; None unless idle gateways are to be stopped."""
        self.described = ""
        """The nodes that are awaited, as text for `etcray status`."""
        self._spec = spec
        self._machines = machines
        self._note = note
        self._needs = Needs()
        self._head = ""
        """The head node for which `_has_autoscaler` was determined."""
        self._has_autoscaler = False
        self._request: autoscaler.NodeRequest | None = None
        self._requested: tuple[int, str, frozenset[str]] | None = None
        self._actors: list[tuple[str, str]] = []
        self._actors_at = -inf

    def start(self) -> None:
        """Poll for as long as this process lives."""
        threading.Thread(target=self._run, name="autoscaling", daemon=True).start()

    def turn(self, lifecycle: Lifecycle, spec: ClusterSpec) -> None:
        self._spec = spec
        stateful = [one for one in lifecycle.records.values() if not isinstance(one, GatewayRecord)]
        voters = spec.nodes - (spec.nodes + 1) % 2  # a replacement makes their number even for a while
        self._needs = Needs(
            nodes=voters + spec.replicas,
            own=lifecycle.node,
            with_members=frozenset(
                member.placed_on or member.ray_node for member in members_of(lifecycle.records)
            ),
            kept=frozenset([lifecycle.node, *(one.placed_on or one.ray_node for one in stateful)]),
        )

    def removable(self, members: Iterable[MemberReport]) -> tuple[str, ...]:
        """The names of the members whose nodes the autoscaler removes once they are idle."""
        if not self._has_autoscaler:
            return ()
        return tuple(one.name for one in members if one.ray_node != self._head)

    def _run(self) -> None:
        problem = ""
        while True:
            try:
                self.poll()
                problem = ""
            except Exception as error:
                if problem != (problem := f"{type(error).__name__}: {error}"):
                    self._note("autoscaler_error", reason=problem)
            time.sleep(RETRY_SECONDS if problem else POLL_SECONDS)

    def poll(self) -> None:
        needs, head = self._needs, autoscaler.head_of(self._machines.living)
        if not head or not needs.nodes:
            return
        timeout = self._spec.client_api.gateway_idle_seconds
        if timeout is None:
            timeout = GATEWAY_IDLE_SECONDS if self._has_autoscaler else 0.0
        has_idle_gateways = timeout and self._spec.gateway_plan is not None
        try:
            self.usage = self._observe(needs.kept | {head}, timeout) if has_idle_gateways else None
        finally:  # last and in any case, so that neither part fails with the other
            self._keep_nodes(needs, head)

    def _keep_nodes(self, needs: Needs, head: str) -> None:
        if head != self._head:
            self._has_autoscaler = autoscaler.has_autoscaler(head, is_here=head == needs.own)
            self._head = head
            if self._has_autoscaler:
                self._note("autoscaler_found")
        if self._has_autoscaler:
            self._request_nodes(needs)

    def _request_nodes(self, needs: Needs) -> None:
        """Nodes are requested when too few exist, and held until the members have moved onto them."""
        words = self._spec.placement.members_on
        able = suited(self._machines.staying, words)
        selector = autoscaler.requestable(words, self._machines.living)
        missing = needs.nodes - len(able)
        is_spread = sum(node["NodeID"] in needs.with_members for node in able) >= needs.nodes
        wanted = None
        if selector is not None and (missing > 0 or (self._request is not None and not is_spread)):
            others = len(able) - len(suited(able, [selector] if selector else []))
            # A new request also takes its placeholders off draining nodes.
            wanted = (needs.nodes - others, selector, self._machines.ending)
        if wanted != self._requested:
            if self._request is not None:
                self._request.cancel()
            self._request = self._requested = None
            if wanted is not None:
                self._request = autoscaler.NodeRequest(self._spec.name, *wanted[:2])
                self._note("nodes_requested", nodes=needs.nodes, present=len(able))
            self._requested = wanted
        is_waiting = wanted is not None and missing > 0
        text = f"waiting for the autoscaler: {len(able)} of {needs.nodes} nodes for members"
        self.described = text if is_waiting else ""

    def _observe(self, kept: frozenset[str], timeout: float) -> Usage:
        nodes = autoscaler.node_usage()
        now = time.monotonic()
        in_use = kept | {node for node, usage in nodes.items() if usage.uses_resources}
        # Most actors take no resources while they run, so only the actor table shows them.
        if all(node in in_use or usage.idle_seconds for node, usage in nodes.items()):
            self._actors = []
        elif now >= self._actors_at + min(ACTORS_SECONDS, timeout / 2):
            self._actors, self._actors_at = autoscaler.live_actors(), now
        own = gateway_actor_name(self._spec.name, "")
        others = [(node, name) for node, name in self._actors if not name.startswith(own)]
        in_use |= {node for node, name in others if "/gateway/" not in name}
        shared = frozenset(node for node, name in others if "/gateway/" in name)
        return Usage(now, timeout, nodes, in_use, shared)
