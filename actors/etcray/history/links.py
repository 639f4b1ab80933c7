"""The history's links to the members, and its one search for the leader."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, TypeVar

from etcray.protocol.member import HistoryRowsReply, Outcome, ProposeReply, ReadReply
from etcray.protocol.methods import Kind
from etcray.transport.link import Link, MemberUnreachableError
from etcray_storage.protocol.types import NOBODY, MemberId

RETRY_SECONDS: Final = 0.05
"""The pause after every member has been asked."""

_Reply = TypeVar("_Reply", HistoryRowsReply, ProposeReply, ReadReply)


class NoAnswerError(Exception):
    """No member could answer in time."""


class MemberLinks:
    """The history's links to the members. Thread-safe: its attributes are replaced as a whole."""

    def __init__(self) -> None:
        self._links: Mapping[MemberId, Link] = {}
        self.leader = NOBODY
        """The leader that the last reply named. It only says whom to ask first."""

    def set(self, links: Mapping[MemberId, Link]) -> None:
        self._links = dict(links)

    @property
    def members(self) -> list[MemberId]:
        return list(self._links)

    def call(self, member: MemberId, kind: Kind, request: bytes, seconds: float) -> bytes:
        """Raises MemberUnreachableError, also for a member that is not known."""
        link = self._links.get(member)
        if link is None:
            raise MemberUnreachableError(f"member {member:x} is not known")
        return link.call(kind, request, seconds)

    def ask(
        self, member: MemberId, kind: Kind, request: bytes, decode: Callable[[bytes], _Reply], seconds: float
    ) -> _Reply:
        """Call a member like `call`, and learn the leader from the reply."""
        named = NOBODY
        try:
            reply = decode(self.call(member, kind, request, seconds))
            named = reply.leader
            return reply
        finally:
            if named != NOBODY or self.leader == member:
                self.leader = named

    def ask_leader(
        self,
        kind: Kind,
        request: bytes,
        decode: Callable[[bytes], _Reply],
        seconds: float,
        is_cancelled: Callable[[], bool],
        *,
        deadline: float = math.inf,
        repeats: bool = False,
        accepts: Callable[[_Reply], bool] = lambda reply: reply.outcome is Outcome.ANSWERED,
    ) -> _Reply:
        """Ask each member once, for at most `seconds` and the presumed leader first, until a reply is
        accepted. With `repeats`, start again until the deadline. Raises NoAnswerError."""
        untried = self.members
        while not is_cancelled() and (remaining := deadline - time.monotonic()) > 0:
            if untried:
                member = leader if (leader := self.leader) in untried else untried[0]
                untried.remove(member)
                with suppress(MemberUnreachableError):
                    if accepts(reply := self.ask(member, kind, request, decode, min(seconds, remaining))):
                        return reply
            elif repeats:
                time.sleep(min(RETRY_SECONDS, remaining))
                untried = self.members
            else:
                break
        raise NoAnswerError("no member could confirm the current revision: there is no leader, or it is busy")
