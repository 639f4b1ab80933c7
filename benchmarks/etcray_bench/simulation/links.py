"""The two transports in virtual time. Messages are delayed by the rules of the emulated network.

On `direct`, a member sends its messages at once. On `ray`, it has one call in flight to each peer, and a
follower's response is the call's return value: see `etcray.transport.calls`.
"""

from __future__ import annotations

import random
from collections import deque
from dataclasses import dataclass, field
from functools import partial

from etcray.member.consensus.exchange import WRITE_SECONDS_MAX
from etcray.protocol.spec import Transport
from etcray.raft.events import Role
from etcray.raft.messages import AppendRequest, Message, PreVoteRequest, VoteRequest
from etcray.transport.calls import RETRY_PAUSE_SECONDS
from etcray_bench.network.timing import Direction
from etcray_bench.simulation.checked import CheckedCluster
from etcray_bench.simulation.processes import Action, Agenda, Process
from etcray_bench.simulation.recording import Flight
from etcray_bench.simulation.scenario import Scenario
from etcray_storage.protocol.limits import OUTBOX_MESSAGES_MAX
from etcray_storage.protocol.types import MemberId


@dataclass(slots=True, eq=False)
class _Link:
    """From one process to a peer."""

    process: Process
    peer: MemberId
    out: Direction
    back: Direction
    outbox: deque[Message] = field(default_factory=lambda: deque(maxlen=OUTBOX_MESSAGES_MAX))
    call: list[Flight] | None = None
    """The messages of the call in flight."""
    holds: int = 0
    """The peer's calls whose return values will carry the outbox."""


class Links:
    """All links of a cluster. `processes` has the newest process of each member."""

    def __init__(
        self, cluster: CheckedCluster, agenda: Agenda, scenario: Scenario, rng: random.Random
    ) -> None:
        self.processes: dict[MemberId, Process] = {}
        self.messages_sent = 0
        self._cluster = cluster
        self._agenda = agenda
        self._scenario = scenario
        self._rng = rng
        self._links: dict[tuple[Process, MemberId], _Link] = {}
        self._due: list[_Link] = []
        """The links that the current step may have given something to send."""

    def queue(self, message: Message) -> None:
        link = self._link(self.processes[message.sender], message.recipient)
        link.outbox.append(message)
        self._due.append(link)

    def flush(self) -> None:
        due, self._due = self._due, []
        for link in due:
            if not link.outbox or link.holds or link.call is not None:
                continue
            flights = self._take(link)
            if self._scenario.transport is Transport.RAY:
                link.call = flights
                timeout = self._scenario.timing.election_seconds + RETRY_PAUSE_SECONDS
                self._agenda.at(self._agenda.now + timeout, self._give_up, link, flights)
            self._travel(link, link.out, self._arrive, flights)

    def _link(self, process: Process, peer: MemberId) -> _Link:
        if (link := self._links.get((process, peer))) is None:
            link = _Link(process, peer, Direction(self._rng), Direction(self._rng))
            self._links[process, peer] = link
        return link

    def _take(self, link: _Link) -> list[Flight]:
        flights = [self._cluster.recording.sent(message, self._agenda.now) for message in link.outbox]
        link.outbox.clear()
        self.messages_sent += len(flights)
        return flights

    def _travel(self, link: _Link, direction: Direction, then: Action, *arguments: object) -> None:
        """A partition drops what is sent during it."""
        if not self._cluster.is_cut(link.process.member.id, link.peer):
            arrival = direction.arrival(self._scenario.path, self._agenda.now, 0)
            self._agenda.at(arrival, then, link, *arguments)

    def _arrive(self, link: _Link, flights: list[Flight]) -> None:
        if not link.process.is_alive:
            return  # As on the emulated network, its messages on the way end with a process.
        peer = self.processes[link.peer]
        if not peer.is_alive:
            self._travel(link, link.back, self._fail, flights)
        elif self._scenario.transport is Transport.RAY:
            peer.step(self._serve, peer, link, flights)
        else:
            peer.step(self._receive, peer, flights)

    def _receive(self, process: Process, flights: list[Flight]) -> None:
        for flight in flights:
            flight.received = self._agenda.now
            self._cluster.receive(process.member, flight.message)
        if flights:
            process.member.perform()

    def _fail(self, link: _Link, call: list[Flight]) -> None:
        """The peer's process is gone."""
        link.process.step(self._cluster.suspect, link.process.member.id, link.peer)
        self._agenda.at(self._agenda.now + RETRY_PAUSE_SECONDS, self._give_up, link, call)

    # --- the calls of `ray` -------------------------------------------------------------------

    def _serve(self, callee: Process, link: _Link, call: list[Flight]) -> None:
        state, reverse = callee.member.raft.state, None
        asks = any(isinstance(one.message, AppendRequest | PreVoteRequest | VoteRequest) for one in call)
        if asks and state.role is not Role.LEADER:
            reverse = self._link(callee, link.process.member.id)
            reverse.holds += 1
        self._receive(callee, call)
        if state.role is Role.FOLLOWER and callee.sync_seconds <= WRITE_SECONDS_MAX:
            callee.after_sync(partial(self._return, link, call, reverse))
        else:
            self._return(link, call, reverse)

    def _return(self, link: _Link, call: list[Flight], reverse: _Link | None) -> None:
        reply: list[Flight] = []
        if reverse is not None:
            reverse.holds -= 1
            reply = self._take(reverse)
        self._travel(link, link.back, partial(link.process.step, self._end_call), call, reply)

    def _give_up(self, link: _Link, call: list[Flight]) -> None:
        if link.call is call:
            link.process.step(self._end_call, link, call, [])

    def _end_call(self, link: _Link, call: list[Flight], reply: list[Flight]) -> None:
        """A late reply is used too."""
        if link.call is call:
            link.call = None
            self._due.append(link)
        self._receive(link.process, reply)
