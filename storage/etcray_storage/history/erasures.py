# etcray: pure
"""The record of values that were removed from the history, and which rows each record covers.

A removed value is NULL in its row; the rest of the row stays. There are two kinds of record:

- An *erasure* removes past values once: those written before a revision, and since overwritten or deleted.
- A *redaction* removes current values too, and new ones before they are stored. Backups read the current
  values from the members instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal

import msgspec
import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.history.horizons import end_of
from etcray_storage.protocol.control import NO_LIMIT, ErasureRecord


class Erasure(ErasureRecord, frozen=True, kw_only=True):
    """A request to remove values, and one copy's progress with it."""

    state: Literal["pending", "done", "repeat"] = "pending"
    """`repeat` means that the erasure runs again on other files, and that its values were already counted."""

    @property
    def time_ms(self) -> int:
        return self.id // 1000

    @property
    def range_end(self) -> bytes:
        """The end is exclusive, and empty if no key is beyond the range."""
        return end_of(self.key) if self.is_prefix else self.key + b"\0"

    def overlaps(self, start: bytes, end: bytes) -> bool:
        """Whether it covers a key from `start` to `end`. `end` is exclusive; empty means unbounded."""
        return (not end or self.key < end) and (not self.range_end or start < self.range_end)

    def has_keys(self, rows: pa.Table) -> pa.ChunkedArray:
        """Return for each row whether its key is in the range."""
        if self.is_prefix:
            return compute.starts_with(rows["key"], self.key)
        return compute.equal(rows["key"], self.key)

    def covers(self, rows: pa.Table) -> pa.ChunkedArray:
        """Return for each row whether it is in the range and old enough."""
        return compute.and_(self.has_keys(rows), compute.less(rows["main"], self.before))

    def cut_at(self, revision: int) -> Erasure:
        """The erasure for a history that is cut at this revision and continues with other writes."""
        before = self.before if self.is_in_force else min(self.before, revision + 1)
        is_cut = self.is_cut or self.revision > revision
        return msgspec.structs.replace(
            self, before=before, revision=min(self.revision, revision), is_cut=is_cut
        )


def without_values(rows: pa.Table, mask: pa.ChunkedArray) -> pa.Table:
    """Set the values that the mask selects to NULL. The result's buffers do not hold their bytes."""
    if not compute.any(mask).as_py():
        return rows
    kept = compute.invert(mask).combine_chunks()
    places = compute.if_else(kept, compute.subtract(compute.cumulative_sum(kept.cast(pa.int64())), 1), None)
    values = rows["value"].filter(kept).take(places)
    return rows.set_column(rows.schema.get_field_index("value"), rows.schema.field("value"), values)


def redacted(rows: pa.Table, erasures: Iterable[Erasure]) -> pa.Table:
    """Apply the redactions to new rows before they are stored."""
    for erasure in erasures:
        if erasure.kind == "redact" and rows.num_rows:
            rows = without_values(rows, compute.and_not(erasure.covers(rows), rows["tombstone"]))
    return rows


def at_position(erasures: Iterable[Erasure], position: int) -> tuple[Erasure, ...]:
    """Adjust the erasures to a history whose position may have gone back, because the members then send
    erased values again."""
    return tuple(
        msgspec.structs.replace(one, state="repeat")
        if one.kind == "erase" and one.state == "done" and position < one.revision
        else one
        for one in erasures
    )


def with_logged(own: Sequence[Erasure], logged: Sequence[ErasureRecord]) -> list[Erasure]:
    """Merge the log's erasures into this copy's. The log supplies the request, and the copy its progress.
    That also holds for a redaction that the copy began before the log had it."""
    merged = {one.identity: one for one in own}
    identities = {one.identity for one in logged}
    begun = {one.key: one for one in own if one.is_in_force and one.identity not in identities}
    for record in logged:
        known = merged.get(record.identity)
        if known is None and record.is_in_force and record.key in begun:
            known = merged.pop(begun.pop(record.key).identity)
        fields = msgspec.structs.asdict(record)
        if known is None:
            fields["state"] = "repeat" if record.kind == "erase" else "pending"
        else:
            fields["state"] = known.state if record.before <= known.before else "repeat"
            fields |= {"values": max(known.values, record.values), "is_cut": known.is_cut or record.is_cut}
        merged[record.identity] = Erasure(**fields)
    return [merged[identity] for identity in sorted(merged)]


def unlogged(own: Sequence[Erasure], logged: Sequence[ErasureRecord]) -> list[ErasureRecord]:
    """Return the erasures that this copy has to add to the log. Redactions in force are left out, because the
    log derives them from the settings."""
    values = {one.identity: one.values for one in logged}
    records = (_as_record(one) for one in own if not one.is_in_force)
    counted = (one if one.kind == "erase" else msgspec.structs.replace(one, values=0) for one in records)
    return [one for one in counted if one.values > values.get(one.identity, -1)]


def _as_record(erasure: Erasure) -> ErasureRecord:
    return ErasureRecord(**{name: getattr(erasure, name) for name in ErasureRecord.__struct_fields__})


def without_payloads(entries: pa.Table, erasures: Sequence[Erasure]) -> pa.Table:
    """Raft log entries with NULL for every payload that may hold a removed value.

    Requests hold their keys unencoded, so this searches for the bytes of the key. That also hides entries
    that merely mention it, but misses no kind of command, nor a value in a transaction's comparison."""
    if not erasures:
        return entries
    times = entries["time"].cast(pa.int64()).to_pylist()
    newest_ms = {one.key: one.time_ms for one in sorted(erasures, key=lambda one: one.id)}
    newest_ms |= {one.key: NO_LIMIT for one in erasures if one.kind == "redact"}
    oldest_ms = min((time_ms or 0 for time_ms in times), default=0)
    newest_ms = {key: until_ms for key, until_ms in newest_ms.items() if until_ms >= oldest_ms}
    if not newest_ms:
        return entries

    def is_hidden(payload: bytes, time_ms: int) -> bool:
        return any(time_ms <= until_ms and key in payload for key, until_ms in newest_ms.items())

    payloads = [
        None if payload and is_hidden(payload, time_ms or 0) else payload
        for payload, time_ms in zip(entries["payload"].to_pylist(), times, strict=True)
    ]
    place = entries.schema.get_field_index("payload")
    return entries.set_column(place, entries.schema.field(place), pa.array(payloads, pa.binary()))


def visible(erasures: Iterable[Erasure], readable: Sequence[tuple[bytes, bytes]] | None) -> list[Erasure]:
    """The erasures that cover a key in the `readable` intervals; all of them if `readable` is None."""
    return [one for one in erasures if readable is None or any(one.overlaps(*keys) for keys in readable)]


def view(erasures: Sequence[Erasure]) -> str:
    """The statement that creates the table `erasures`."""
    rows = [
        f"({one.id}, '{one.kind}', '{one.key.hex()}', '{one.range_end.hex()}', "
        f"{'NULL' if one.is_in_force else one.before}, {one.revision}, "
        f"'{one.requested_by.encode(errors='replace').hex()}', {one.values})"
        for one in erasures
    ]
    return f"""CREATE VIEW erasures AS SELECT a::BIGINT AS id, b::VARCHAR AS kind, unhex(c) AS key,
        try(decode(unhex(c))) AS key_text, unhex(d) AS range_end, e::BIGINT AS before_revision,
        f::BIGINT AS revision, make_timestamptz(a::BIGINT) AS requested_at, decode(unhex(g)) AS requested_by,
        h::BIGINT AS erased_values
        FROM (VALUES {", ".join(rows) or "(NULL, '', '', '', 0, 0, '', 0)"}) AS listed(a, b, c, d, e, f, g, h)
        WHERE a IS NOT NULL"""
