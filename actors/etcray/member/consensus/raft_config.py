"""The Raft core's configuration, as it follows from a cluster's settings."""

from __future__ import annotations

from typing import Final

from etcray.protocol.spec import Timing, Transport
from etcray.protocol.tuning import Tuning
from etcray.raft.config import RaftConfig
from etcray_storage.protocol.limits import APPENDS_IN_FLIGHT_BYTES_MAX, KIB
from etcray_storage.protocol.types import MemberId

APPEND_DELAY_SECONDS: Final = {Transport.DIRECT: 0.025, Transport.RAY: 0.075}
"""`RaftConfig.append_delay_s` for each transport. After a late response, every entry goes to all followers
for a second. On `ray` that doubles the leader's calls, and a busy follower often takes 25 ms."""

APPEND_WINDOW_BYTES: Final = {Transport.DIRECT: APPENDS_IN_FLIGHT_BYTES_MAX, Transport.RAY: 1536 * KIB}
"""`RaftConfig.appends_in_flight_bytes_max` for each transport. On `ray` a whole window travels in one call,
and neither side hears from the other until it has arrived. On a busy host, 8 MiB take longer than the
election timeout."""


def raft_config(member: MemberId, timing: Timing, transport: Transport, tuning: Tuning) -> RaftConfig:
    return RaftConfig(
        member=member,
        election_s=timing.election_seconds,
        heartbeat_s=timing.heartbeat_seconds,
        append_delay_s=APPEND_DELAY_SECONDS[transport],
        append_bytes_max=tuning.append_bytes,
        appends_in_flight_max=tuning.appends_in_flight,
        appends_in_flight_bytes_max=APPEND_WINDOW_BYTES[transport],
    )
