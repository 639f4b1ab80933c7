# etcray: pure
"""The timeouts and size limits of the Raft core."""

from __future__ import annotations

from typing import Final

import msgspec

from etcray_storage.protocol import limits
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import MemberId

APPLY_BYTES_MAX: Final = 4 * MIB
"""Maximum size of the committed entries in one `Ready`; a single entry may be larger."""

SNAPSHOT_REPORT_SECONDS_MAX: Final = 60.0
"""The leader requests another snapshot if the result of the last one is not reported within this time."""

UNCOMMITTED_BYTES_MAX: Final = 64 * MIB
"""Maximum size of the leader's uncommitted proposals. Beyond it, clients get "too many requests"."""

BACKOFF_FACTOR: Final = 5.0
BACKOFF_ELECTION_TIMEOUTS: Final = 100.0
"""A member that times out twice within this period waits BACKOFF_FACTOR times as long for the next such
period. Heartbeats travel behind entries, and gateways resend their batches to each new leader. So if one
batch takes longer than the election timeout, every leader would be deposed before it commits anything."""

IDLE_ELECTION_TIMEOUTS: Final = 10.0
"""A leader is idle after this long without a proposal or a checked read."""
IDLE_HEARTBEATS_PER_ELECTION_TIMEOUT: Final = 3.0
"""An idle leader sends no more than this to a peer that answers them. Followers are not told, and keep their
timeouts, so a leader that fails while it is idle is replaced no later than a busy one."""


def beyond_heartbeats(seconds: float, election_s: float) -> float:
    """Raise a timeout for the silence between two members to at least two election timeouts, so that a normal
    gap between heartbeats never reaches it."""
    return max(seconds, 2 * election_s)


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """All times are in seconds, on the clock that the caller passes as `now`."""

    member: MemberId
    election_s: float
    """A follower campaigns after a random time in [election_s, 2 * election_s) without a leader;
    a leader steps down after `election_s` without a majority. See also BACKOFF_FACTOR."""
    heartbeat_s: float
    """A peer that was sent nothing for this long is sent an empty append."""
    append_delay_s: float = 0.0
    """How long an entry may be held back from followers that are not preferred, and how long a preferred
    follower may take to respond. 0 sends every entry to all followers immediately. See preferred.py."""
    commit_delay_s: float = 0.01
    """How long a follower that serves watchers may lack the commit index. Under load the next append brings
    it earlier, so that it needs no message of its own."""
    append_bytes_max: int = limits.APPEND_BYTES_MAX
    appends_in_flight_max: int = limits.APPENDS_IN_FLIGHT_MAX
    appends_in_flight_bytes_max: int = limits.APPENDS_IN_FLIGHT_BYTES_MAX
    uncommitted_bytes_max: int = UNCOMMITTED_BYTES_MAX
    apply_bytes_max: int = APPLY_BYTES_MAX
    log_cache_bytes: int = limits.LOG_CACHE_BYTES
    snapshot_report_s: float = SNAPSHOT_REPORT_SECONDS_MAX

    def __post_init__(self) -> None:
        assert self.member > 0, f"{self.member} is not a valid member id"
        assert 0 < self.heartbeat_s < self.election_s, (
            f"heartbeat {self.heartbeat_s} s must be shorter than election timeout {self.election_s} s"
        )
        assert self.appends_in_flight_max >= 1, f"window of {self.appends_in_flight_max} messages"
