"""The tunable settings of a cluster: durability, and the sizes and windows of batches.

The README's figures are measured with the defaults. The settings are stored with the cluster, so that a
recreated member runs as before; a later launch may change each one separately.

Only `durability` changes a guarantee. With `synced`, an acknowledged write is on the disks of a quorum. With
`written`, the log hands it to the operating system without waiting for the disk: it survives the crash of any
or all processes, but not a power loss. Such a loss is detected, because the log's high-water mark is still
synced ten times a second: a member whose log is shorter than the mark does not vote, and is rebuilt from its
peers. Writes acknowledged in the last tenth of a second may be lost unnoticed.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

import msgspec

from etcray.support.older_pickles import UpdatesKeywords
from etcray_storage.protocol import limits
from etcray_storage.protocol.limits import MIB

BATCH_COMMANDS_MAX: Final = 2_048
"""Commands in one batch from a gateway."""

BATCH_BYTES_MAX: Final = 2 * MIB
"""A batch is closed when it reaches this size; one request may be larger alone."""

BATCHES_IN_FLIGHT_MAX: Final = 4
"""Batches that one gateway may have in flight to the leader."""

READ_BATCH_REQUESTS_MAX: Final = 2_048
"""Reads in one batch from a gateway."""

READ_BATCHES_IN_FLIGHT_MAX: Final = 4
"""Read batches of each kind that one gateway may have in flight."""

RELAY_ABOVE_GATEWAYS: Final = 8
"""A cluster with more gateways uses its followers as relays; see `etcray.gateway.dispatch.relays`."""


class Durability(StrEnum):
    """Where a write is when it is acknowledged."""

    SYNCED = "synced"
    """It is on the disks of a majority."""
    WRITTEN = "written"
    """The operating systems of a majority have it: it does not survive a power loss."""


KNOBS: Final[Mapping[str, tuple[int, int]]] = {
    "gateway_batches_in_flight": (1, limits.SESSION_ANSWERS_MAX - 1),
    "gateway_batch_requests": (1, limits.PROPOSALS_PENDING_MAX),
    "gateway_batch_bytes": (1, limits.LOG_RECORD_BYTES_MAX // 2),
    "gateway_read_batches_in_flight": (1, 64),
    "gateway_read_batch_requests": (1, limits.READS_PENDING_MAX),
    "appends_in_flight": (1, limits.OUTBOX_MESSAGES_MAX // 2),
    "append_bytes": (1, limits.APPENDS_IN_FLIGHT_BYTES_MAX),
    "relay_above_gateways": (0, limits.GATEWAYS_MAX),
}
"""The minimum and maximum of each numeric field of `Tuning`, derived from the limits that depend on it."""


class Tuning(msgspec.Struct, metaclass=UpdatesKeywords, frozen=True, kw_only=True):
    """A cluster's tunable settings. A cluster file from an older release gets the defaults."""

    durability: Durability = Durability.SYNCED
    gateway_batches_in_flight: int = BATCHES_IN_FLIGHT_MAX
    gateway_batch_requests: int = BATCH_COMMANDS_MAX
    gateway_batch_bytes: int = BATCH_BYTES_MAX
    gateway_read_batches_in_flight: int = READ_BATCHES_IN_FLIGHT_MAX
    gateway_read_batch_requests: int = READ_BATCH_REQUESTS_MAX
    appends_in_flight: int = limits.APPENDS_IN_FLIGHT_MAX
    append_bytes: int = limits.APPEND_BYTES_MAX
    relay_above_gateways: int = RELAY_ABOVE_GATEWAYS

    @staticmethod
    def _update(keywords: dict[str, Any]) -> None:
        """Drop the fields that only pickles of earlier releases have."""
        for name in ("transport", "gateways_in", "connections_lent", "starved_leader_percent"):
            keywords.pop(name, None)

    def __post_init__(self) -> None:
        """Raises ValueError, so that an invalid stored value is refused like any damaged file."""
        for name, (least, most) in KNOBS.items():
            value: int = getattr(self, name)
            if not least <= value <= most:
                raise ValueError(f"{name} must be from {least} to {most}, not {value}")


DEFAULT_TUNING: Final = Tuning()

WRITTEN_WARNING: Final = (
    "WARNING: durability is 'written': acknowledged writes are NOT synced to disk, and a power loss can lose "
    "them. Launch with --durability synced for data that matters"
)
