# etcray: pure, compiled
"""Who is sent what first: as few peers as a majority needs, not all of them.

An entry counts once a majority has it, and a message costs more than what it carries. So a leader sends a
new entry, or a round that confirms reads, to just as many voters as it needs beside itself, its carriers.
The others get it with what comes next, when it is their turn to carry: of three members each follower gets
every second append, with two entries. Whoever lacks something for `append_patience_s` is sent it then.

Carriers must be quick, because everybody waits for them. One that was not heard within the same time after
it was sent something is passed by, until it has been quick for a second; meanwhile it is sent everything at
once, as all were without this. So a slow, paused or dead follower costs one such wait, not one for each
entry. Of the quick ones, only the nearest that make a majority carry, and those that are about as near: a
follower in another region does not slow down a majority in the leader's own.

None of this is about safety: Raft allows any message to come late.
"""

from __future__ import annotations

from math import inf
from typing import Final

from etcray.raft import quorum
from etcray.raft.progress import Progress, ProgressState
from etcray.raft.state import Leadership, State

BEHIND_MAX: Final = 8
"""Entries that a peer may lack while it waits for its turn."""

DISTRUST_SECONDS: Final = 1.0
"""After a late answer, before a peer carries again."""

NEAR_FACTOR: Final = 2.0
NEAR_SECONDS: Final = 0.005
"""A round trip counts as near up to this multiple of what the nearest majority takes, plus this time."""


def choose(state: State, leading: Leadership) -> None:
    """Set `is_next` of every peer: whether it may be sent something now."""
    peers = leading.progress.values()
    patience_s = state.config.append_patience_s
    if not patience_s or not state.is_voter or leading.transfer is not None:
        for progress in peers:
            progress.is_next = True
        return
    for progress in peers:
        progress.is_next = not _may_wait(state, leading, progress, patience_s)
    missing = quorum.majority(len(state.membership.voters)) - 1
    carriers = _near([each for each in leading.voter_progress if _is_quick(state, each, patience_s)], missing)
    free = [each for each in carriers if not has_all(state, leading, each)]
    missing -= len(carriers) - len(free)
    if missing > 0:
        free.sort(key=lambda progress: progress.next_index)
        for progress in free[:missing]:
            progress.is_next = True
            missing -= 1
    if missing > 0:
        for progress in peers:
            progress.is_next = True


def has_all(state: State, leading: Leadership, progress: Progress) -> bool:
    """It was sent the newest entry, and the newest round of reads if somebody waits for it."""
    reads = leading.reads
    return progress.next_index > state.log.last_index and (
        reads.is_idle or progress.read_sequence_sent == reads.sequence
    )


def note_wait(state: State, leading: Leadership, progress: Progress) -> None:
    """After a flush: since when is something held back from it?"""
    is_held_back = not progress.is_next and not has_all(state, leading, progress)
    progress.lacks_since = min(progress.lacks_since, state.now) if is_held_back else inf


def _near(quick: list[Progress], needed: int) -> list[Progress]:
    """At least as many as are needed, if there are so many."""
    if not 0 < needed < len(quick):
        return quick
    limit = sorted([each.round_trip_s for each in quick])[needed - 1] * NEAR_FACTOR + NEAR_SECONDS
    return [each for each in quick if each.round_trip_s <= limit]


def _is_quick(state: State, progress: Progress, patience_s: float) -> bool:
    return (
        progress.state is ProgressState.REPLICATE
        and state.now >= progress.slow_until
        and state.now < progress.asked_at + patience_s
    )


def _may_wait(state: State, leading: Leadership, progress: Progress, patience_s: float) -> bool:
    return (
        _is_quick(state, progress, patience_s)
        and not progress.heartbeat_due
        and state.log.last_index - progress.next_index < BEHIND_MAX
        and state.now < progress.lacks_since + patience_s
    )
