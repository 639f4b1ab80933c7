"""Whether this copy is the active one, which makes scheduled backups and follows a source.

The supervisor chooses the active copy. Where there are several, that copy acts only while it holds the lease
of `protocol.active_lease`. If the supervisor falls silent, as when Ray's head is lost, every built copy
claims the lease, so a standby takes over from an active copy that was lost too.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from typing import Final, Protocol

import msgspec

from etcray.history.links import MemberLinks
from etcray.protocol.active_lease import LEASE_SECONDS, ActiveClaim, Rank, Verdict
from etcray.protocol.history import SILENT_SECONDS
from etcray.protocol.member import HistoryRowsRequest, decode_history_rows_reply, encode
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.types import NOBODY, MemberId

CLAIM_INTERVAL_SECONDS: Final = 1.0
CALL_SECONDS: Final = 2.0
LOOK_SECONDS: Final = 0.05
"""How often work that waits for the lease checks for it."""

NO_LEASE: Final = "no leader has confirmed that this copy of the history is the active one"


class Candidate(Protocol):
    """The open copy."""

    @property
    def is_built(self) -> bool: ...

    @property
    def is_in_trouble(self) -> bool: ...

    def position_report(self) -> HistoryRowsRequest: ...


class ActiveRole:
    """Thread-safe. It owns a thread from `start` to `close`."""

    def __init__(self, links: MemberLinks, *, is_alone: bool) -> None:
        self._links = links
        self._needs_lease = not is_alone
        """Stays true once set: a copy that the supervisor no longer lists may still run."""
        self._is_chosen = is_alone
        self._supervised_at = time.monotonic()
        self._held_until = -math.inf
        self._is_taken = False
        """The leader has given the lease to another copy."""
        self._leader = NOBODY
        self._closing = threading.Event()
        self._thread: threading.Thread | None = None

    def start(
        self, copy: Candidate, on_turn: Callable[[], None], on_failure: Callable[[BaseException], None]
    ) -> None:
        """`on_turn` is called whenever `is_active` may have changed."""

        def run() -> None:
            try:
                while not self._closing.is_set():
                    if self._needs_lease:
                        self._claim(copy, self._rank(copy))
                        on_turn()
                    self._closing.wait(CLAIM_INTERVAL_SECONDS)
                if self._holds_lease and self._leader != NOBODY:
                    self._ask(self._leader, copy, Rank.NONE)
            except BaseException as error:
                on_failure(error)
                raise

        self._thread = threading.Thread(target=run, name="active-role", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Give the lease back, so that the next copy need not wait for it to expire."""
        self._closing.set()
        if self._thread is not None:
            self._thread.join(CALL_SECONDS)

    def choose(self, *, is_chosen: bool, has_peers: bool) -> None:
        """Take the supervisor's choice."""
        self.hear_supervisor()
        self._needs_lease |= has_peers
        self._is_chosen = is_chosen

    def hear_supervisor(self) -> None:
        self._supervised_at = time.monotonic()

    @property
    def is_chosen(self) -> bool:
        return self._is_chosen

    @property
    def is_active(self) -> bool:
        """A chosen copy is active while it waits for the lease, so that it reports why its work fails."""
        if self._is_chosen:
            return not (self._is_taken and self._is_unsupervised)
        return self._holds_lease and self._is_unsupervised

    def wait_until_entitled(self, deadline: float, is_cancelled: Callable[[], bool]) -> bool:
        """Call this before each write of the active copy. False if it must not be made."""
        while self.is_active:
            if not self._needs_lease or self._holds_lease:
                return True
            if is_cancelled() or time.monotonic() >= deadline or self._closing.wait(LOOK_SECONDS):
                break
        return False

    @property
    def _holds_lease(self) -> bool:
        return time.monotonic() < self._held_until

    @property
    def _is_unsupervised(self) -> bool:
        return time.monotonic() >= self._supervised_at + SILENT_SECONDS

    def _rank(self, copy: Candidate) -> Rank:
        if not self._is_unsupervised:
            return Rank.CHOSEN if self._is_chosen else Rank.NONE
        if not copy.is_built:
            return Rank.NONE
        if copy.is_in_trouble:
            return Rank.TROUBLED
        return Rank.LAST_CHOSEN if self._is_chosen else Rank.STANDBY

    def _claim(self, copy: Candidate, rank: Rank) -> None:
        """Ask each member at most once, until the leader has answered."""
        untried = self._links.members
        while untried and not self._closing.is_set():
            member = self._leader if self._leader in untried else untried[0]
            untried.remove(member)
            self._leader = self._ask(member, copy, rank)
            if self._leader == member:
                return

    def _ask(self, member: MemberId, copy: Candidate, rank: Rank) -> MemberId:
        """Send one claim. Returns the leader that the member knows."""
        if rank is Rank.NONE:
            self._held_until = -math.inf
        sent_at = time.monotonic()
        claim = ActiveClaim(rank, self._holds_lease, sent_at)
        request = encode(msgspec.structs.replace(copy.position_report(), claim=claim))
        try:
            data = self._links.call(member, Kind.HISTORY_ROWS, request, CALL_SECONDS)
        except MemberUnreachableError:
            return NOBODY
        reply = decode_history_rows_reply(data)
        verdict = reply.verdict
        if verdict is Verdict.GRANTED or (verdict is Verdict.RENEWED and self._holds_lease):
            self._held_until, self._is_taken = sent_at + LEASE_SECONDS, False
        elif verdict is Verdict.TAKEN:
            self._held_until, self._is_taken = -math.inf, True
        return reply.leader
