# etcray: pure
"""Decides, at the leader, which copy of the history holds the lease of `protocol.active_lease`.

Grants are kept in memory only. They exclude each other across leaders, because a member confirms that it
leads before it answers, and a new leader only renews until every earlier grant has expired.
"""

from __future__ import annotations

import math
from typing import Final

from etcray.protocol.active_lease import LEASE_SECONDS, ActiveClaim, Rank, Verdict

MARGIN_SECONDS: Final = 1.0
"""The leader keeps a grant this much longer than its holder, whose clock may be slower."""
CLAIM_SECONDS: Final = 3.0
"""How long a claim keeps copies of a lower rank from the lease."""
REPORT_SECONDS: Final = 10.0
"""How long a copy counts as running after its last request."""


class LeaseGrants:
    """The grants of one term. Not thread-safe."""

    def __init__(self, term: int, now: float) -> None:
        """`now` is any time after this member was elected."""
        self.term: Final = term
        self._only_renews_until = now + LEASE_SECONDS + MARGIN_SECONDS
        self._holder: int | None = None
        self._held_until = -math.inf
        self._granted_claim_at = -math.inf
        self._heard_at: dict[int, float] = {}
        self._claims: dict[int, tuple[Rank, float]] = {}
        """The last claim of each running copy, and when it arrived."""

    def record(self, copy: int, now: float) -> None:
        """Record any request of a copy."""
        self._heard_at[copy] = now
        for silent in [one for one, at in self._heard_at.items() if at < now - REPORT_SECONDS]:
            del self._heard_at[silent]
            self._claims.pop(silent, None)

    def decide(self, copy: int, claim: ActiveClaim, now: float) -> Verdict:
        """The caller has confirmed its leadership since the claim arrived, unless its rank is NONE."""
        self.record(copy, now)
        self._claims[copy] = claim.rank, now
        is_returned = copy == self._holder and not claim.is_holding and claim.sent_at > self._granted_claim_at
        if is_returned or now >= self._held_until:
            self._holder, self._granted_claim_at = None, -math.inf
        if self._holder not in (None, copy) or claim.rank < self._rank_needed(now):
            return Verdict.TAKEN
        is_early = now < self._only_renews_until
        if is_early and not claim.is_holding:
            return Verdict.UNDECIDED
        self._holder, self._held_until = copy, now + LEASE_SECONDS + MARGIN_SECONDS
        self._granted_claim_at = max(self._granted_claim_at, claim.sent_at)
        return Verdict.RENEWED if is_early else Verdict.GRANTED

    def _rank_needed(self, now: float) -> Rank:
        """Return the lowest rank that may get the lease now.

        A copy that runs without claiming the lease believes that it is the only one, and follows the
        supervisor's last choice. While there is such a copy, only a copy that the supervisor chose gets the
        lease."""
        lowest = Rank.LAST_CHOSEN if self._heard_at.keys() - self._claims.keys() else Rank.TROUBLED
        return max([lowest, *(rank for rank, at in self._claims.values() if at >= now - CLAIM_SECONDS)])
