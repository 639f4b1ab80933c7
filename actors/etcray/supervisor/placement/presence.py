"""The supervisor's own evidence of which nodes are there, whatever Ray lists.

present  an actor on the node answers, or its raylet accepts a connection (`runtime.raylets`)
silent   neither has for `SILENT_SECONDS`. It gets no new actor. Its actors may only be cut off, so they
         are not killed: Ray would deliver the kill just when the network is back
missed   silent, while there is a leader that hears no member on it. Without that, the supervisor may be
         the one that is cut off. Only this time counts towards `--replace-after`
lost     missed for `--replace-after`, or one of its disks has appeared elsewhere. It may still return
ended    its machine has started Ray again, so its actors are dead
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from etcray.runtime import raylets
from etcray.runtime.raylets import Contact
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
    answered_at: float = -inf
    was_reached: bool = False
    failing_since: float | None = None
    missed_since: float | None = None
    returned_at: float = -inf
    is_silent: bool = False
    is_lost: bool = False
    has_ended: bool = False

    def answered(self, at: float) -> None:
        self.answered_at = max(self.answered_at, at)
        if self.failing_since is not None and at >= self.failing_since:
            self.returned_at = at if self.is_silent else self.returned_at
            self.failing_since, self.is_silent, self.is_lost = None, False, False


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
        return self.ended | {node for node in self.silent if self._nodes[node].is_lost}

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
            _collect(node, now)
            node.answered(answers.get(node_id, -inf))
            is_suspect = node_id in suspects or node.failing_since is not None
            pause = SUSPECT_PAUSE_SECONDS if is_suspect else ROUTINE_PAUSE_SECONDS
            is_due = now >= max(node.probed_at, node.answered_at) + pause or node.probed_at == -inf
            if is_due and node.probe is None and not node.has_ended and node_id != self._runtime.own_node:
                due.append((node, described))
        free = raylets.PROBES_MAX - sum(node.probe is not None for node in nodes.values())
        for node, described in sorted(due, key=lambda pair: pair[0].probed_at)[:free]:
            node.probe, node.probed_at = self._runtime.probe_node(described, listed), now
        self.ended = frozenset(node_id for node_id, node in nodes.items() if node.has_ended)
        self.silent = frozenset(node_id for node_id, node in nodes.items() if node.is_silent) - self.ended

    def note_missed(self, missed: Collection[str], replace_after: float) -> None:
        now = self._runtime.now()
        for node_id, node in self._nodes.items():
            if node_id not in missed:
                node.missed_since = None
            elif node.missed_since is None:
                node.missed_since = now
            elif now - node.missed_since >= (replace_after or raylets.LOST_SECONDS):
                node.is_lost = True

    def give_up(self, node: str) -> None:
        self._nodes[node].is_lost = True

    def missed_since(self, node: str) -> float | None:
        return self._nodes[node].missed_since

    def silent_seconds(self, node: str) -> float:
        since = self._nodes[node].failing_since
        return 0.0 if since is None else self._runtime.now() - since

    def is_cut(self, node: str) -> bool:
        """Whether calls to the node are held back, for the reason that `transport.reachability` gives."""
        return node in self.silent and self._nodes[node].was_reached

    def has_just_returned(self, node: str) -> bool:
        return node in self._nodes and self._runtime.now() < self._nodes[node].returned_at + RETURN_SECONDS

    def raylet_of(self, node: str) -> raylets.Endpoint | None:
        return self._nodes[node].raylet if node in self._nodes else None

    def contemporaries(self, node: str) -> set[str]:
        """The nodes that are known to have run at the same time as this one."""
        answered_at = self._nodes[node].answered_at
        return {other for other, one in self._nodes.items() if one.listed_at < answered_at}


def _collect(node: _Node, now: float) -> None:
    if node.probe is None or not node.probe.done():
        return
    contact, node.probe = node.probe.result(), None
    if contact is Contact.ANSWERS:
        node.was_reached = True
        node.answered(now)
    elif contact is Contact.ENDED:
        node.has_ended = True
    elif node.failing_since is None:
        node.failing_since = node.probed_at
    else:
        node.is_silent = now - node.failing_since >= SILENT_SECONDS
