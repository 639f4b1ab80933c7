"""Whether this copy is the active one, which makes scheduled backups and follows a source.

The supervisor chooses the active copy. Where there are several, that copy acts only while it holds the lease
of `protocol.active_lease`. If the supervisor falls silent, as when Ray's head is lost, every built copy
claims the lease, so a standby takes over from an active copy that was lost too.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

import msgspec

from etcray.history.links import MemberLinks, NoAnswerError
from etcray.protocol.active_lease import LEASE_SECONDS, ActiveClaim, Rank, Verdict
from etcray.protocol.history import SILENT_SECONDS
from etcray.protocol.member import HistoryRowsRequest, decode_history_rows_reply, encode
from etcray.protocol.methods import Kind

CLAIM_INTERVAL_SECONDS: Final = 1.0
CALL_SECONDS: Final = 2.0
POLL_SECONDS: Final = 0.05
"""How often work that waits for the lease checks for it."""

NO_LEASE: Final = "no leader has confirmed that this copy of the history is the active one"


class ActiveRole:
    """Tracks whether this copy is the active one. Thread-safe; one thread calls `claim`, and then
    `release`."""

    def __init__(self, links: MemberLinks, *, is_alone: bool) -> None:
        self._links = links
        self._needs_lease = not is_alone
        """Stays true once set: a copy that the supervisor no longer lists may still run."""
        self._is_chosen = is_alone
        self._supervised_at = time.monotonic()
        self._held_until = -math.inf
        self._is_taken = False
        """The leader has given the lease to another copy."""

    def claim(
        self,
        report: HistoryRowsRequest,
        is_cancelled: Callable[[], bool],
        *,
        is_built: bool,
        is_in_trouble: bool,
    ) -> float:
        """Claim or renew the lease, which may change `is_active`. Returns the seconds until the next call."""
        if self._needs_lease:
            self._send(report, self._rank(is_built, is_in_trouble), is_cancelled)
        return CLAIM_INTERVAL_SECONDS

    def release(self, report: HistoryRowsRequest) -> None:
        """Give the lease back, so that the next copy need not wait for it to expire."""
        deadline = time.monotonic() + CALL_SECONDS
        if self._holds_lease:
            self._send(report, Rank.NONE, lambda: time.monotonic() >= deadline)

    def choose(self, *, is_chosen: bool, has_peers: bool) -> None:
        """Take the supervisor's choice."""
        self.note_supervisor_call()
        self._needs_lease |= has_peers
        self._is_chosen = is_chosen

    def note_supervisor_call(self) -> None:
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
            if is_cancelled() or time.monotonic() >= deadline:
                break
            time.sleep(POLL_SECONDS)
        return False

    @property
    def _holds_lease(self) -> bool:
        return time.monotonic() < self._held_until

    @property
    def _is_unsupervised(self) -> bool:
        return time.monotonic() >= self._supervised_at + SILENT_SECONDS

    def _rank(self, is_built: bool, is_in_trouble: bool) -> Rank:
        if not self._is_unsupervised:
            return Rank.CHOSEN if self._is_chosen else Rank.NONE
        if not is_built:
            return Rank.NONE
        if is_in_trouble:
            return Rank.TROUBLED
        return Rank.LAST_CHOSEN if self._is_chosen else Rank.STANDBY

    def _send(self, report: HistoryRowsRequest, rank: Rank, is_cancelled: Callable[[], bool]) -> None:
        if rank is Rank.NONE:
            self._held_until = -math.inf
        sent_at = time.monotonic()
        claim = ActiveClaim(rank, self._holds_lease, sent_at)
        request = encode(msgspec.structs.replace(report, claim=claim))
        try:
            verdict = self._links.ask_leader(
                Kind.HISTORY_ROWS,
                request,
                decode_history_rows_reply,
                CALL_SECONDS,
                is_cancelled,
                accepts=lambda reply: reply.leader == reply.member,
            ).verdict
        except NoAnswerError:
            return
        if verdict is Verdict.GRANTED or (verdict is Verdict.RENEWED and self._holds_lease):
            self._held_until, self._is_taken = sent_at + LEASE_SECONDS, False
        elif verdict is Verdict.TAKEN:
            self._held_until, self._is_taken = -math.inf, True
