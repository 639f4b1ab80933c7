"""A gateway: the real rules of retry and routing, with the simulated network beneath.

It does what `gateway.dispatch.dispatcher` does with asyncio. A gateway that crashes forgets everything; the
next one opens a session of its own. What was submitted is then never answered.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any

from etcray.gateway.dispatch.keep_alives import KeepAlives
from etcray.gateway.dispatch.proposals import Proposals, Result
from etcray.gateway.dispatch.reads import Reads
from etcray.gateway.dispatch.routing import BatchRouter, BatchType, Send
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray_storage.protocol.commands import OWN, BatchAnswer, CommandKind, ReadKind, command_by, read_by
from etcray_storage.protocol.types import MemberId
from tests.simulation.hosts import Hosts, open_member

OnResult = Callable[[Result], None]


class Gateway:
    def __init__(
        self, hosts: Hosts, name: str, on_answer: Callable[[BatchAnswer], None], has_users: bool
    ) -> None:
        """`has_users`: everything is sent by somebody."""
        self._has_users = has_users
        self._hosts = hosts
        self._world = hosts.world
        self._network = hosts.network
        self.name = name
        self._on_answer = on_answer
        """Sees every answer to a batch before the real code does."""
        self.router = BatchRouter(hosts.hosts, random.Random(name).getrandbits(62))
        self.proposals = Proposals(self.router, random.Random(self._world.rng.getrandbits(64)))
        self.linearizable_reads = Reads(self.router, linearizable=True)
        self.serializable_reads = Reads(self.router, linearizable=False)
        self.keep_alives = KeepAlives(self.router)
        self._sources = (
            self.proposals,
            self.linearizable_reads,
            self.serializable_reads,
            self.keep_alives,
        )
        self.waiting: dict[Callable[[Result | None], None], None] = {}
        """Whom to tell that nobody will answer."""
        self.is_dead = False
        self._is_scheduled = False
        self._is_ticking = False

    # --- what clients call ------------------------------------------------------------------------

    def command(self, kind: CommandKind, request: bytes, ticket: OnResult, user: str = OWN) -> None:
        if self._has_users:
            kind, request = command_by((user, 0, 0, 0), kind, request)
        self.proposals.submit(self._world.now, kind, request, ticket)
        self._schedule()

    def read(
        self, kind: ReadKind, request: bytes, serializable: bool, ticket: OnResult, user: str = OWN
    ) -> None:
        if self._has_users:
            kind, request = read_by((user, 0, 0, 0), kind, request)
        reads = self.serializable_reads if serializable else self.linearizable_reads
        reads.submit(self._world.now, kind, request, ticket)
        self._schedule()

    def keep_alive(self, lease: int, ticket: OnResult) -> None:
        by = (OWN, 0, 0, 0) if self._has_users else None
        self.keep_alives.submit(self._world.now, lease, ticket, by)
        self._schedule()

    def crash(self) -> None:
        self.is_dead = True
        for tell in list(self.waiting):
            tell(None)

    def members_changed(self) -> None:
        if not self.is_dead:
            self.router.set_members([h.id for h in self._hosts.hosts.values() if not h.is_retired])
            self._schedule()

    # --- the loop ---------------------------------------------------------------------------------

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._world.after(0.00005, self._advance)

    def _advance(self) -> None:
        self._is_scheduled = False
        if self.is_dead:
            return
        now = self._world.now
        for source in self._sources:
            source.advance(now)
            if source.unsent_count and now < source.policy.hold_until:
                self._world.after(source.policy.hold_until - now, self._schedule)
        for send in self.router.sends(now):
            self._perform(send)
        if self.router.should_probe(now):
            self._poll(self.router.probe_targets(now))
        self._poll(self.router.due_checks(now))
        wakeup = self.router.next_wakeup(now)
        if wakeup is not None and not self._is_ticking:
            self._is_ticking = True
            self._world.after(wakeup - now, self._tick)

    def _tick(self) -> None:
        self._is_ticking = False
        if self.is_dead:
            return
        now = self._world.now
        self.router.tick(now)
        for source in self._sources:
            self._complete(source.tick(now))
        self._schedule()

    def _complete(self, results: list[Result]) -> None:
        for one in results:
            one.ticket(one)

    def _perform(self, send: Send) -> None:
        host = self._hosts.hosts.get(send.member)
        process = host.process if host is not None else None
        if host is None or process is None:
            self.router.unreachable(self._world.now, send)
            self._schedule()
            return

        self._hosts.on_call(host, send.kind, self.name)

        def work() -> Any:
            return open_member(process).call(send.kind, send.data)

        self._network.cast(self.name, host.name, process, work, lambda reply: self._replied(send, reply))

    def _replied(self, send: Send, reply: Any) -> None:
        if self.is_dead:
            return
        now = self._world.now
        if getattr(reply, "outcome", None) is api.Outcome.ANSWERED:
            self.router.observe_answer(now, send, reply.load)
        if reply is None:
            self.router.unreachable(now, send)
        elif send.kind is Kind.TERM:
            self._checked(self.router.checked_term(now, send, reply))
        elif reply.outcome is api.Outcome.BUSY:
            self.router.busy(now, send)
        elif reply.outcome is not api.Outcome.ANSWERED:
            self.router.refused(now, send, reply.leader, reply.term)
        elif send.type is BatchType.PROPOSE:
            self._on_answer(reply.answer)
            self._complete(
                self.proposals.answered(
                    now, send.batch_id, reply.answer, reply.member, reply.leader, reply.term
                )
            )
        elif send.type is BatchType.KEEP_ALIVE:
            self._complete(self.keep_alives.answered(now, send.batch_id, reply))
        elif send.kind is Kind.CHECKED_READ:
            self._checked(self.router.checked_reply(now, send, reply))
        elif send.type is BatchType.READ_LINEARIZABLE:
            self._complete(self.linearizable_reads.answered(now, send.batch_id, reply))
        else:
            self._complete(self.serializable_reads.answered(now, send.batch_id, reply))
        self._schedule()

    def _checked(self, checked: tuple[Send, api.ReadReply] | None) -> None:
        if checked is not None:
            send, reply = checked
            self._complete(self.linearizable_reads.answered(self._world.now, send.batch_id, reply))

    def _poll(self, members: Sequence[MemberId]) -> None:
        request = self.router.probe_request(self._world.now) if members else b""
        for host in self._hosts.hosts.values():
            process = host.process
            if process is not None and host.id in members:
                self._hosts.on_call(host, Kind.STATUS, self.name)
                self._network.cast(
                    self.name,
                    host.name,
                    process,
                    lambda p=process: open_member(p).call(Kind.STATUS, request),  # type: ignore[misc]
                    self._heard,
                )

    def _heard(self, status: api.MemberStatus | None) -> None:
        if status is not None and not self.is_dead:
            self.router.polled(self._world.now, status)
            self._schedule()
