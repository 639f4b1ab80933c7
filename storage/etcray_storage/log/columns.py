"""The columns of a log entry, as segments store them and `raft_log()` shows them."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from itertools import accumulate
from typing import Any, Final

import msgspec
import pyarrow as pa

from etcray_storage.protocol.commands import INTERNAL_SESSION
from etcray_storage.protocol.types import Entry, EntryKind

EntryRow = tuple[int, int, int | None, str, str | None, int, int, bytes | None]
"""The values of ENTRY_SCHEMA, with the time in milliseconds since 1970."""

ENTRY_SCHEMA: Final = pa.schema(
    [
        ("index", pa.int64()),
        ("term", pa.int64()),
        ("time", pa.timestamp("ms", "UTC")),
        ("kind", pa.string()),
        ("origin", pa.string()),
        ("commands", pa.int32()),
        ("size", pa.int32()),
        ("payload", pa.binary()),
    ]
)

KINDS: Final = {kind.name.lower(): kind for kind in EntryKind}
"""The entry kinds by their text in the column `kind`. Segments store these names: do not rename an
`EntryKind`."""

_KIND_NAMES: Final = {kind: name for name, kind in KINDS.items()}
_LEADER: Final = "leader"
_TIME_MS_MAX: Final = 253_402_300_799_999
"""The end of the year 9999."""


class _Payload(msgspec.Struct, array_like=True, gc=False):
    """A `commands.Payload`, without copies of its batches."""

    time_ms: int
    batches: list[memoryview]


class _BatchHead(msgspec.Struct, array_like=True, gc=False):
    """A `commands.Batch` without its requests, which the decoder skips."""

    session: int
    sequence: int
    acknowledged: int
    kinds: bytes


_decode_payload = msgspec.msgpack.Decoder(_Payload).decode
_decode_batch = msgspec.msgpack.Decoder(_BatchHead).decode


def entry_row(entry: Entry, *, with_payload: bool = True) -> EntryRow:
    """This never fails, because the log stores any bytes. Data that does not decode has no time, origin or
    commands."""
    data = entry.data
    time_ms, origin, commands = _summary(data) if data else (None, _LEADER, 0)
    payload = data if with_payload else None
    return entry.index, entry.term, time_ms, _KIND_NAMES[entry.kind], origin, commands, len(data), payload


def _summary(data: bytes) -> tuple[int | None, str | None, int]:
    try:
        payload = _decode_payload(data)
        batches = [_decode_batch(batch) for batch in payload.batches]
    except (msgspec.DecodeError, RecursionError):
        return None, None, 0
    sessions = sorted({batch.session for batch in batches})
    origin = ",".join([_LEADER if session == INTERNAL_SESSION else f"{session:x}" for session in sessions])
    time_ms = payload.time_ms if 0 <= payload.time_ms <= _TIME_MS_MAX else None
    return time_ms, origin or _LEADER, sum([len(batch.kinds) for batch in batches])


def arrow_table(rows: Sequence[Sequence[Any]], schema: pa.Schema = ENTRY_SCHEMA) -> pa.Table:
    if not rows:
        return schema.empty_table()
    columns = zip(zip(*rows, strict=True), schema, strict=True)
    return pa.Table.from_arrays([_array(values, field.type) for values, field in columns], schema=schema)


def _array(values: Sequence[Any], data_type: pa.DataType) -> pa.Array:
    if data_type != pa.binary() or None in values:
        return pa.array(values, data_type)
    # One copy. `pa.array` would copy the payloads again each time that its buffer grows.
    offsets = array("i", accumulate(map(len, values), initial=0))
    return pa.Array.from_buffers(
        data_type, len(values), [None, pa.py_buffer(offsets), pa.py_buffer(b"".join(values))]
    )
