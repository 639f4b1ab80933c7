"""The supervisor's own evidence of which nodes are there, whatever Ray lists. It decides when each node is
probed, and keeps a `node_verdict` for each.

A silent node is missed only while there is a leader that hears no member on it. Without that, the supervisor
may be the one that is cut off.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final

from etcray.runtime import raylets
from etcray.runtime.node_verdict import Contact, State, Verdict
from etcray.supervisor.runtime import Runtime

SILENT_SECONDS: Final = 4.0
SUSPECT_PAUSE_SECONDS: Final = 0.5
ROUTINE_PAUSE_SECONDS: Final = 15.0
"""The time from a node's last probe or answer to the next probe. It is short if an answer is overdue."""
RETURN_SECONDS: Final = 10.0
"""How long the actors of a node that is back may need to connect again."""


@dataclass(slots=True)
class _Node:
    raylet: raylets.Endpoint
    listed_at: float
    probe: Future[Contact] | None = None
    probed_at: float = -inf
    verdict: Verdict = field(default_factory=lambda: Verdict(SILENT_SECONDS))


class Presence:
    """Used only by the control loop. Never blocks."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._nodes: dict[str, _Node] = {}
        self.listed: Sequence[dict[str, Any]] = ()
        self.silent: frozenset[str] = frozenset()
        self.ended: frozenset[str] = frozenset()

    @property
    def absent(self) -> frozenset[str]:
        return self.silent | self.ended

    @property
    def given_up(self) -> frozenset[str]:
        """The nodes that are lost or have ended."""
        return frozenset(node for node in self.absent if self._nodes[node].verdict.is_given_up)

    def turn(
        self, listed: Sequence[dict[str, Any]], answers: Mapping[str, float], suspects: Collection[str]
    ) -> None:
        """`answers` has the time of the last answer of an actor on each node. `suspects` owe an answer."""
        now = self._runtime.now()
        self.listed = listed
        self._nodes = nodes = {
            one["NodeID"]: self._nodes.get(one["NodeID"]) or _Node(raylets.endpoint_of(one), now)
            for one in listed
        }
        due = []
        for described, (node_id, node) in zip(listed, nodes.items(), strict=True):
            verdict = node.verdict
            if node.probe is not None and node.probe.done():
                verdict.probed(node.probe.result(), node.probed_at, now)
                node.probe = None
            verdict.answered(answers.get(node_id, -inf))
            is_suspect = node_id in suspects or verdict.state is not State.PRESENT
            pause = SUSPECT_PAUSE_SECONDS if is_suspect else ROUTINE_PAUSE_SECONDS
            is_due = now >= max(node.probed_at, verdict.answered_at) + pause or node.probed_at == -inf
            is_known = verdict.state is State.ENDED or node_id == self._runtime.own_node
            if is_due and node.probe is None and not is_known:
                due.append((node, described))
        free = raylets.PROBES_MAX - sum(node.probe is not None for node in nodes.values())
        for node, described in sorted(due, key=lambda pair: pair[0].probed_at)[:free]:
            node.probe, node.probed_at = self._runtime.probe_node(described, listed), now
        self.ended = frozenset(
            node_id for node_id, node in nodes.items() if node.verdict.state is State.ENDED
        )
        self.silent = frozenset(node_id for node_id, node in nodes.items() if node.verdict.is_silent)

    def note_missed(self, missed: Collection[str], replace_after: float) -> None:
        now = self._runtime.now()
        for node_id, node in self._nodes.items():
            node.verdict.count(now, replace_after, is_missed=node_id in missed)

    def give_up(self, node: str) -> None:
        self._nodes[node].verdict.give_up()

    def missed_since(self, node: str) -> float | None:
        return self._nodes[node].verdict.missed_since

    def silent_seconds(self, node: str) -> float:
        return self._nodes[node].verdict.silent_seconds(self._runtime.now())

    def is_cut(self, node: str) -> bool:
        """Whether calls to the node are held back, for the reason that `transport.reachability` gives."""
        return node in self.silent and self._nodes[node].verdict.is_cut

    def has_just_returned(self, node: str) -> bool:
        returned_at = self._nodes[node].verdict.returned_at if node in self._nodes else -inf
        return self._runtime.now() < returned_at + RETURN_SECONDS

    def raylet_of(self, node: str) -> raylets.Endpoint | None:
        return self._nodes[node].raylet if node in self._nodes else None

    def contemporaries(self, node: str) -> set[str]:
        """The nodes that are known to have run at the same time as this one."""
        answered_at = self._nodes[node].verdict.answered_at
        return {other for other, one in self._nodes.items() if one.listed_at < answered_at}
