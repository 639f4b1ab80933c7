"""Prints command output as raw bytes or as JSON."""

from __future__ import annotations

import base64
import sys
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any

import msgspec

from etcray.client.results import (
    DeleteResult,
    KeyValue,
    OperationResult,
    PutResult,
    RangeResult,
    TxnResult,
)
from etcray.support.terminal import harmless, harmless_json
from etcray_storage.protocol import deadlines


def print_json(content: Any) -> None:
    """Print one JSON value on one line."""
    text = msgspec.json.encode(content).decode()
    sys.stdout.write((harmless_json(text) if sys.stdout.isatty() else text) + "\n")
    sys.stdout.flush()


def print_lines(lines: Iterable[str | bytes]) -> None:
    """Print each line and a newline. The bytes are unchanged, except that they are escaped on a terminal."""
    content = b"".join(
        (line.encode(errors="surrogateescape") if isinstance(line, str) else line) + b"\n" for line in lines
    )
    if sys.stdout.isatty():
        content = harmless(content.decode(errors="surrogateescape")).encode()
    sys.stdout.buffer.write(content)
    sys.stdout.buffer.flush()


def columns(rows: Sequence[Sequence[str]]) -> list[str]:
    """Format the rows as lines with aligned columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows
    ]


def pair_json(pair: KeyValue) -> dict[str, Any]:
    """A key-value pair as JSON. `etcray.cli` describes the encoding of bytes that are not UTF-8."""
    return {
        **bytes_json("key", pair.key),
        **bytes_json("value", pair.value),
        "create_revision": pair.create_revision,
        "mod_revision": pair.mod_revision,
        "version": pair.version,
        "lease": f"{pair.lease:x}",
        **expiry_json(pair.lease),
    }


def expiry_json(lease: int) -> dict[str, str]:
    """The field `expires_at`, if a key's lease field holds a deadline."""
    return {"expires_at": _expiry(lease).isoformat()} if deadlines.is_deadline(lease) else {}


def expiry_text(deadline: int) -> str:
    return _expiry(deadline).astimezone().isoformat(sep=" ", timespec="seconds")


def _expiry(deadline: int) -> datetime:
    return datetime.fromtimestamp(deadlines.time_ms_of(deadline) / 1000, UTC)


def bytes_json(name: str, data: bytes) -> dict[str, str | None]:
    """One key or value as JSON. Bytes that are not UTF-8 go into `NAME_base64`."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {name: None, f"{name}_base64": base64.b64encode(data).decode()}


def result_json(result: OperationResult) -> dict[str, Any]:
    match result:
        case PutResult():
            previous = pair_json(result.prev_kv) if result.prev_kv else None
            return {"revision": result.revision, "prev_kv": previous}
        case RangeResult():
            pairs = [pair_json(pair) for pair in result.kvs]
            return {"revision": result.revision, "count": result.count, "more": result.more, "kvs": pairs}
        case DeleteResult():
            pairs = [pair_json(pair) for pair in result.prev_kvs]
            return {"revision": result.revision, "deleted": result.deleted, "prev_kvs": pairs}
        case TxnResult():
            responses = [result_json(response) for response in result.responses]
            return {"revision": result.revision, "succeeded": result.succeeded, "responses": responses}


def result_lines(result: OperationResult) -> list[bytes]:
    """Format a result as etcdctl prints it."""
    match result:
        case PutResult():
            return [b"OK", *(pair_lines(result.prev_kv) if result.prev_kv else [])]
        case RangeResult():
            return [line for pair in result.kvs for line in pair_lines(pair)]
        case DeleteResult():
            return [b"%d" % result.deleted, *(line for pair in result.prev_kvs for line in pair_lines(pair))]
        case TxnResult():
            lines = [b"SUCCESS" if result.succeeded else b"FAILURE"]
            for response in result.responses:
                lines += [b"", *result_lines(response)]
            return lines


def pair_lines(pair: KeyValue) -> list[bytes]:
    """The key, and the value below it."""
    return [pair.key, pair.value]
