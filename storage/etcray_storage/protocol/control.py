# etcray: pure
"""The control records: what a cluster keeps about itself in its Raft log, beside the users' keys.

- The *settings* are replaced as a whole, by compare-and-swap. Only their redacted prefixes are decoded here.
- A *redaction* begins and ends with a change of the settings, at the store's revision.
- *Erasures* and *prunings* are only ever added. Adding one twice changes nothing, so a copy of the history
  may propose whatever it has and the log lacks.

The records use no revisions, and no call of etcd's API returns or hashes them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, Literal, TypeVar

import msgspec

ERASURES_MAX: Final = 10_000
"""The newest erasures that are remembered. Redactions are never forgotten."""
PRUNINGS_MAX: Final = 16
"""The newest prunings that are remembered."""

NO_LIMIT: Final = 2**63 - 1
"""The `before` of a redaction that is in force."""


class ErasureRecord(msgspec.Struct, frozen=True, kw_only=True):
    """One request to remove values from the history; see `history.erasures`."""

    id: int
    """The time of the request in microseconds. IDs increase."""
    kind: Literal["erase", "redact"]
    key: bytes
    is_prefix: bool
    before: int
    """The request covers the rows of lower revisions."""
    revision: int
    """The revision at the request. An erasure keeps the values that were current then."""
    requested_by: str = ""
    values: int = 0
    """How many values it has removed. The log has this number only for erasures."""
    is_cut: bool = False
    """The history was cut back to before the request, so a value that it removed may be current again."""

    @property
    def identity(self) -> tuple[int, str, bytes]:
        """The ID alone is not unique, because IDs come from several clocks."""
        return self.id, self.kind, self.key

    @property
    def is_in_force(self) -> bool:
        """Whether it applies to new writes."""
        return self.before == NO_LIMIT

    @property
    def removes_current_values(self) -> bool:
        return self.kind == "redact" or self.is_cut


class Pruning(msgspec.Struct, frozen=True):
    id: int
    """The ID is the time of the request, in microseconds."""
    keep_bytes: int | None
    """None means that everything was dropped."""


class Control(msgspec.Struct, frozen=True, kw_only=True):
    """All control records. Lists are ordered by ID."""

    version: int = 0
    """Every change of a record increments the version."""
    settings_version: int = 0
    """It is 0 until the settings are first stored."""
    settings: bytes = b""
    """The encoded settings; see `etcray.protocol.logged_settings.SettingsRecord`."""
    erasures: tuple[ErasureRecord, ...] = ()
    prunings: tuple[Pruning, ...] = ()


class SetSettings(msgspec.Struct, frozen=True, tag=True):
    """Replaces the settings, unless their stored version is above `base`. The stored version can be below
    `base` after `etcray recover` has lost the end of the log."""

    base: int
    settings: bytes
    redact: tuple[bytes, ...]


class AddRemovals(msgspec.Struct, frozen=True, tag=True):
    """Adds erasures, ended redactions and prunings."""

    erasures: tuple[ErasureRecord, ...] = ()
    prunings: tuple[Pruning, ...] = ()


encode = msgspec.msgpack.Encoder().encode
decode_control = msgspec.msgpack.Decoder(Control).decode
decode_change = msgspec.msgpack.Decoder(SetSettings | AddRemovals).decode

Record = TypeVar("Record", bound=ErasureRecord)


def changed(control: Control, change: SetSettings | AddRemovals, revision: int, time_ms: int) -> Control:
    """The records after a change that is applied at this revision and time."""
    replace, after = msgspec.structs.replace, control
    if isinstance(change, AddRemovals):
        known = {one.identity: one for one in control.erasures}
        for one in change.erasures:
            first = known.get(one.identity, one)
            known[one.identity] = replace(first, values=max(first.values, one.values))
        prunings = sorted(dict.fromkeys((*control.prunings, *change.prunings)), key=lambda one: one.id)
        erasures = within_limit([known[identity] for identity in sorted(known)])
        after = replace(control, erasures=erasures, prunings=tuple(prunings[-PRUNINGS_MAX:]))
    elif control.settings_version <= change.base < NO_LIMIT:
        erasures = with_redactions(control.erasures, ErasureRecord, change.redact, revision, time_ms * 1000)
        after = replace(
            control, settings_version=change.base + 1, settings=change.settings, erasures=erasures
        )
    return control if after == control else replace(after, version=control.version + 1)


def with_redactions(
    records: Sequence[Record], kind: type[Record], prefixes: Collection[bytes], revision: int, now_us: int
) -> tuple[Record, ...]:
    """The records with exactly these prefixes in force after `revision`."""
    kept = [
        msgspec.structs.replace(one, before=revision + 1)
        if one.is_in_force and one.key not in prefixes
        else one
        for one in records
    ]
    new = sorted(set(prefixes) - {one.key for one in records if one.is_in_force})
    first = min(max([now_us, *(one.id + 1 for one in records)]), NO_LIMIT)
    return (
        *kept,
        *(
            kind(id=number, kind="redact", key=key, is_prefix=True, before=NO_LIMIT, revision=revision)
            for number, key in enumerate(new, first)
        ),
    )


def within_limit(records: Sequence[Record]) -> tuple[Record, ...]:
    """The records without the erasures beyond `ERASURES_MAX`."""
    forgotten = {
        one.identity for one in [one for one in records if not one.removes_current_values][:-ERASURES_MAX]
    }
    return tuple(one for one in records if one.identity not in forgotten)
