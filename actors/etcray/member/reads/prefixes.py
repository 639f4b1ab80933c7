"""Finds the prefixes with which no key begins. The answer has neither keys nor values."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from etcray.protocol.member import Outcome, ReadReply, ReadRequest, encode
from etcray_storage.proto.rpc_pb2 import RangeRequest, RangeResponse
from etcray_storage.protocol.commands import OWN, ReadKind, read_by


def unmatched(prefixes: Sequence[str], read: Callable[[bytes], ReadReply]) -> list[str] | None:
    """The result is empty for a store without keys, and None if `read` is not answered by a leader."""
    every_key = RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
    ranges = [every_key, *map(_counting, prefixes)]
    asked = [read_by((OWN, 0, 0, 0), ReadKind.RANGE, one.SerializeToString()) for one in ranges]
    reply = read(encode(ReadRequest(True, bytes(kind for kind, _ in asked), [body for _, body in asked])))
    if reply.outcome != Outcome.ANSWERED or any(reply.errors):
        return None
    total, *counts = (RangeResponse.FromString(body).count for body in reply.bodies)
    if not total:
        return []
    return [prefix for prefix, count in zip(prefixes, counts, strict=True) if not count]


def _counting(prefix: str) -> RangeRequest:
    key = prefix.encode()
    return RangeRequest(
        key=key, range_end=key[:-1] + bytes([key[-1] + 1]), count_only=True
    )  # UTF-8 has no 0xff
