# etcray: pure
"""Chooses the preferred followers: the few that are sent a new entry first.

An entry commits once a quorum has it, and a message costs more than its payload. So the leader sends a new
entry, or a ReadIndex round, only to as many voters as it needs besides itself. The others receive it with the
next entry, when it is their turn: with three members, each follower gets every second append, with two
entries. No follower waits longer than `append_delay_s`.

Preferred followers must be fast, because every commit waits for them. A follower that does not respond within
`append_delay_s` is not preferred until it has been fast for a second; meanwhile it is sent everything
immediately. So a slow, paused or dead follower costs one delay, not one for each entry. Among the fast
followers, only the nearest quorum and those about as near are preferred, so that a follower in another region
does not slow down a quorum in the leader's region.

A follower that is due to be told of a commit goes first, so that the entry and the commit index share a
message.

None of this affects safety: Raft allows any message to be delayed.
"""

from __future__ import annotations

from math import inf
from typing import Final

from etcray.raft import quorum
from etcray.raft.progress import Progress, ProgressState
from etcray.raft.state import Leadership, State
from etcray_storage.protocol.types import MemberId

BEHIND_MAX: Final = 8
"""Maximum number of entries that a peer may lack while it waits for its turn."""

SLOW_PEER_SECONDS: Final = 1.0
"""How long a peer is not preferred after a late response."""

NEAR_FACTOR: Final = 2.0
NEAR_SECONDS: Final = 0.005
"""A peer is near if its round trip is at most NEAR_FACTOR times the nearest quorum's, plus NEAR_SECONDS."""


def choose(state: State, leading: Leadership) -> None:
    """Set each peer's `is_next`, which allows the current flush to send to it."""
    peers = leading.progress.values()
    delay_s = state.config.append_delay_s
    if not delay_s or not state.is_voter or leading.transfer is not None:
        for progress in peers:
            progress.is_next = True
        return
    for progress in peers:
        progress.is_next = not _may_wait(state, leading, progress, delay_s)
    missing = quorum.majority(len(state.membership.voters)) - 1
    preferred = _near([each for each in leading.voter_progress if _is_quick(state, each, delay_s)], missing)
    free = [each for each in preferred if not has_all(state, leading, each)]
    missing -= len(preferred) - len(free)
    if missing > 0:
        free.sort(key=lambda progress: (progress.commit_due_at, progress.next_index))
        for progress in free[:missing]:
            progress.is_next = True
            missing -= 1
    if missing > 0:
        for progress in peers:
            progress.is_next = True


def nearest_quorum(state: State, leading: Leadership) -> tuple[MemberId, ...]:
    """The nearest followers that are not slow and form a quorum with the leader; empty if there are none."""
    voters = state.membership.voters
    needed = quorum.majority(len(voters)) - 1
    usable = [
        (progress.round_trip_s, peer)
        for peer, progress in leading.progress.items()
        if peer in voters and progress.state is ProgressState.REPLICATE and state.now >= progress.slow_until
        if state.now < progress.asked_at + state.config.election_s
    ]
    return tuple([peer for _, peer in sorted(usable)[:needed]]) if len(usable) >= needed else ()


def has_all(state: State, leading: Leadership, progress: Progress) -> bool:
    """Whether the peer was sent the newest entry and, if reads are waiting, the newest ReadIndex round."""
    reads = leading.reads
    return progress.next_index > state.log.last_index and (
        reads.is_idle or progress.read_sequence_sent == reads.sequence
    )


def note_wait(state: State, leading: Leadership, progress: Progress) -> None:
    """After a flush, record since when messages have been held back from the peer."""
    is_held_back = not progress.is_next and not has_all(state, leading, progress)
    progress.lacks_since = min(progress.lacks_since, state.now) if is_held_back else inf


def _near(quick: list[Progress], needed: int) -> list[Progress]:
    """The `needed` peers with the shortest round trips, plus any peer that is about as near. Returns all
    peers if there are too few."""
    if not 0 < needed < len(quick):
        return quick
    limit = sorted([each.round_trip_s for each in quick])[needed - 1] * NEAR_FACTOR + NEAR_SECONDS
    return [each for each in quick if each.round_trip_s <= limit]


def _is_quick(state: State, progress: Progress, delay_s: float) -> bool:
    return (
        progress.state is ProgressState.REPLICATE
        and state.now >= progress.slow_until
        and state.now < progress.asked_at + delay_s
        and not progress.is_overdue(state.now - state.config.election_s)
    )


def _may_wait(state: State, leading: Leadership, progress: Progress, delay_s: float) -> bool:
    return (
        _is_quick(state, progress, delay_s)
        and not progress.heartbeat_due
        and state.log.last_index - progress.next_index < BEHIND_MAX
        and state.now < progress.lacks_since + delay_s
    )
