"""What a person may turn when launching a cluster, to see what it does: durability, and sizes of messages.

The defaults are what the figures in the README are measured with, and what `limits` says. All of it is
stored with the cluster, because a member that is created again must run as it did before; a later launch
may choose anew, each knob by itself.

`durability` is the only one that changes a promise. With `synced` an acknowledged write is on the disks of
a majority. With `written` the log hands it to the operating system and does not wait for the disk: it
survives the end of any process, and of all of them, but not a power loss. What a machine loses then is
found, because the log's high-water mark is synced ten times a second all the same: a member whose log is
shorter than the mark does not vote, and is rebuilt from its peers. What was acknowledged in the last tenth of
a second may be lost unnoticed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Final

import msgspec

from etcray.errors import OptionsError
from etcray.support.quantities import settled
from etcray_storage import limits
from etcray_storage.limits import MIB

BATCH_COMMANDS_MAX: Final = 2_048
"""Commands in one batch from a gateway."""

BATCH_BYTES_MAX: Final = 2 * MIB
"""A batch is closed when it reaches this size; one request may be larger alone."""

BATCHES_IN_FLIGHT_MAX: Final = 4
"""Batches of one gateway that are on their way to the leader at once."""

READ_BATCH_REQUESTS_MAX: Final = 2_048
"""Reads in one batch from a gateway."""

READ_BATCHES_IN_FLIGHT_MAX: Final = 4
"""Batches of reads of one gateway, of each kind, that are on their way at once."""


class Durability(StrEnum):
    """What an acknowledged write has behind it."""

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
}
"""The least and the most of the numbers that may be chosen, by their names in `Tuning`. The bounds are those
of what would break behind them."""

GATEWAY_PLACES: Final = ("actors", "members")
"""What `--gateways-in` takes. The first is how it is, whatever is said."""
GONE: Final = ("connections_lent",)
"""Numbers that are still taken, and have no effect."""


class Tuning(msgspec.Struct, frozen=True, kw_only=True):
    """How a cluster runs. A file of an older etcray has none of it: the defaults."""

    durability: Durability = Durability.SYNCED
    gateway_batches_in_flight: int = BATCHES_IN_FLIGHT_MAX
    gateway_batch_requests: int = BATCH_COMMANDS_MAX
    gateway_batch_bytes: int = BATCH_BYTES_MAX
    gateway_read_batches_in_flight: int = READ_BATCHES_IN_FLIGHT_MAX
    gateway_read_batch_requests: int = READ_BATCH_REQUESTS_MAX
    appends_in_flight: int = limits.APPENDS_IN_FLIGHT_MAX
    append_bytes: int = limits.APPEND_BYTES_MAX

    def __post_init__(self) -> None:
        """Raises ValueError; so a stored one that makes no sense is refused like any damaged file."""
        for name, (least, most) in KNOBS.items():
            value: int = getattr(self, name)
            if not least <= value <= most:
                raise ValueError(f"{name} must be from {least} to {most}, not {value}")


DEFAULT_TUNING: Final = Tuning()

WRITTEN_WARNING: Final = (
    "WARNING: durability is 'written': acknowledged writes are NOT synced to disk, and a power loss can lose "
    "them. Launch with --durability synced for data that matters"
)


def tuned(stored: Tuning, durability: str | None, numbers: Mapping[str, int]) -> Tuning:
    """`stored` with what was chosen; None, and names that are left out, stay. Raises OptionsError."""
    chosen = {name: value for name, value in numbers.items() if name not in GONE}
    for name in chosen:
        if name not in KNOBS:
            raise OptionsError(f"--tune {name}: unknown tuning parameter. Choose from {', '.join(KNOBS)}")
    if durability not in (None, *Durability):
        raise OptionsError(f"--durability must be {' or '.join(Durability)}, not {durability!r}")
    try:
        return settled(stored, durability=durability and Durability(durability), **chosen)
    except ValueError as error:
        raise OptionsError(f"--tune {error}") from error


def unused_choices(gateways_in: str | None, numbers: Iterable[str]) -> list[str]:
    """A line for each choice that is still taken, and changes nothing any more. Raises OptionsError for what
    never was one."""
    if gateways_in not in (None, *GATEWAY_PLACES):
        raise OptionsError(f"--gateways-in must be {' or '.join(GATEWAY_PLACES)}, not {gateways_in!r}")
    told = []
    if gateways_in not in (None, GATEWAY_PLACES[0]):
        told.append(f"--gateways-in {gateways_in} has no effect: gateways run in their own processes")
    told += [
        f"--tune {name} has no effect: gateways serve all their clients themselves"
        for name in numbers
        if name in GONE
    ]
    return told


def parse_numbers(texts: Iterable[str]) -> dict[str, int]:
    """Each NAME=VALUE. Raises OptionsError for what is not of that form; `tuned` looks at the rest."""
    numbers: dict[str, int] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals or not value.isdecimal():
            raise OptionsError(f"--tune must be NAME=VALUE with a whole number, not {text!r}")
        if name in numbers:
            raise OptionsError(f"--tune {name} is given twice")
        numbers[name] = int(value)
    return numbers
