# etcray: pure
"""The commands that the leader keeps out of the log: those that the cluster version does not allow yet, and
clients' writes while the cluster is superseded.

The leader decides, not the state machine, so members of all releases apply the same log alike.
"""

from __future__ import annotations

from functools import cache
from typing import Final

import msgspec

from etcray_storage.errors import MALFORMED_REQUEST, NOT_CAPABLE, SUPERSEDED_CLUSTER
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import RECONFIGURATIONS, Batch, BatchAnswer, CommandKind, decode_by_user

NO_COMMAND: Final = 0
"""A kind that every release answers as malformed, without any effect."""

_WRAPPERS: Final = bytes([CommandKind.AS_USER, CommandKind.RECONFIGURE_AS_USER])
_WHILE_SUPERSEDED: Final = frozenset(
    (*_WRAPPERS, *RECONFIGURATIONS, CommandKind.ALARM, CommandKind.MEMBER_PUBLISH, CommandKind.CONTROL)
)
"""These keep the cluster running, and change no key."""


@cache
def _allowed(version: int, is_superseded: bool) -> bytes:
    known = versions.commands_of(version)
    return bytes(kind for kind in known if kind in _WHILE_SUPERSEDED) if is_superseded else known


def refused(batch: Batch, version: int, is_superseded: bool) -> dict[int, int]:
    """The error number for each position whose command is refused. Kinds that this member does not know count
    as too new."""
    allowed = _allowed(version, is_superseded)
    if not batch.kinds.translate(None, allowed) and batch.kinds.translate(None, _WRAPPERS) == batch.kinds:
        return {}
    known = versions.commands_of(version)
    kinds = enumerate(map(_inner, batch.kinds, batch.requests))
    return {
        place: (SUPERSEDED_CLUSTER if kind in known else NOT_CAPABLE).number
        for place, kind in kinds
        if kind not in allowed
    }


def _inner(kind: int, request: bytes) -> int:
    if kind not in _WRAPPERS:
        return kind
    try:
        inner = decode_by_user(request).kind
    except msgspec.DecodeError:
        return kind  # every release rejects it as malformed
    return inner if 0 <= inner <= 0xFF else kind


def without(batch: Batch, refusals: dict[int, int]) -> Batch:
    """The batch with these commands blanked. Positions and sequence stay, so it is still applied once."""
    kinds, requests = bytearray(batch.kinds), list(batch.requests)
    for place in refusals:
        kinds[place], requests[place] = NO_COMMAND, b""
    return msgspec.structs.replace(batch, kinds=bytes(kinds), requests=requests)


def refusing(answer: BatchAnswer, refusals: dict[int, int]) -> BatchAnswer:
    """Correct the answer to a batch from `without`: the blanked commands fail with their own errors."""
    errors = [
        refusals.get(place, error) if error == MALFORMED_REQUEST.number else error
        for place, error in enumerate(answer.errors)
    ]
    return msgspec.structs.replace(answer, errors=errors)
