"""Writes a query's result as an Arrow stream, within its limits."""

from __future__ import annotations

import hashlib
import io
import time
from collections.abc import Sequence

import msgspec
import pyarrow as pa

from etcray_storage.protocol.limits import MIB
from etcray_storage.query.engine import Failure, QueryFailedError
from etcray_storage.query.messages import Query, Run
from etcray_storage.query.result_types import (
    LINEAGE,
    LOCAL_TIMES,
    PERMISSIONS,
    PREFIX_GAPS,
    REVISION,
    SQL_TYPE,
    TIME_ZONE,
    TIMELINE,
    WARNING,
)
from etcray_storage.query.views.schema import ROOT_ONLY, TABLE_FUNCTIONS, TABLES


class TooMuchError(Exception):
    """The result exceeds the query's row or byte limit."""


def metadata_of(run: Run, notes: Sequence[str], local_times: dict[str, str]) -> dict[bytes, bytes]:
    readable = run.query.readable
    digest = "" if readable is None else hashlib.sha256(msgspec.msgpack.encode(sorted(readable))).hexdigest()
    return {
        WARNING: "; ".join(dict.fromkeys(notes)).encode(),
        LINEAGE: msgspec.json.encode(run.lineage),
        PERMISSIONS: digest.encode(),
        REVISION: str(run.position).encode(),
        TIME_ZONE: run.query.time_zone.encode(),
        LOCAL_TIMES: msgspec.json.encode(local_times),
        **({TIMELINE: msgspec.json.encode(run.timeline)} if run.timeline.suspects else {}),
        **({PREFIX_GAPS: msgspec.json.encode(run.prefix_gaps)} if run.prefix_gaps else {}),
    }


def collect(
    reader: pa.RecordBatchReader, query: Query, metadata: dict[bytes, bytes], deadline: float
) -> tuple[bytes, int]:
    """Read a result to its end, or to the first limit."""
    out = io.BytesIO()
    rows = 0
    schema = reader.schema.with_metadata(metadata)
    with pa.ipc.new_stream(out, schema) as writer:
        for batch in reader:
            rows += batch.num_rows
            if rows > query.rows_max:
                raise TooMuchError(
                    f"the result has more than {query.rows_max} rows: add a LIMIT, aggregate, or raise the "
                    "row limit"
                )
            if time.monotonic() > deadline:
                raise QueryFailedError(Failure.INTERRUPTED, "the query timed out")
            # Checked before the batch is copied, because the memory may not hold it twice.
            if out.tell() + pa.ipc.get_record_batch_size(batch) > query.bytes_max:
                raise TooMuchError(
                    f"the result has more than {query.bytes_max / MIB:.0f} MiB: select fewer columns or rows"
                )
            writer.write_batch(pa.RecordBatch.from_arrays(batch.columns, schema=schema))
    return out.getvalue(), rows


def with_warning(stream: bytes, note: str) -> bytes:
    """Add to the warning of a finished result. The schema is the first message of its stream."""
    source = pa.BufferReader(stream)
    schema = pa.ipc.read_schema(pa.ipc.read_message(source))
    warning = b"; ".join(filter(None, (schema.metadata[WARNING], note.encode())))
    head = schema.with_metadata({**schema.metadata, WARNING: warning}).serialize()
    return b"".join((head, memoryview(stream)[source.tell() :]))


def listing(metadata: dict[bytes, bytes], *, sees_all: bool) -> tuple[bytes, int]:
    """SHOW TABLES, from the documented tables. DuckDB's own would list internal ones."""
    entries = [
        *((name, "table", what) for name, what in TABLES.items()),
        *((name, "table function", what) for name, what in TABLE_FUNCTIONS.items()),
    ]
    entries = [entry for entry in entries if sees_all or entry[0].partition("(")[0] not in ROOT_ONLY]
    columns = [pa.array(values, pa.string()) for values in zip(*entries, strict=True)]
    fields = [
        pa.field(name, pa.string(), metadata={SQL_TYPE: b"VARCHAR"})
        for name in ("name", "kind", "description")
    ]
    table = pa.table(columns, schema=pa.schema(fields, metadata))
    out = io.BytesIO()
    with pa.ipc.new_stream(out, table.schema) as writer:
        writer.write_table(table)
    return out.getvalue(), table.num_rows
