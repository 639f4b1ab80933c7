# etcray: pure
"""The leader's handling of the cluster version (`etcray_storage.versions`): when to raise it, and which
commands to keep out of the log until then."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

import msgspec

from etcray_storage import versions
from etcray_storage.commands import Batch, BatchAnswer, CommandKind, decode_by_user
from etcray_storage.errors import MALFORMED_REQUEST, NOT_CAPABLE
from etcray_storage.types import MemberId

REPORT_SECONDS: Final = 2.0
"""How long a member's reported version stays valid: a silent member may have been downgraded."""

NO_COMMAND: Final = 0
"""A kind that every release answers as malformed, without any effect."""

_WRAPPERS: Final = bytes([CommandKind.AS_USER, CommandKind.RECONFIGURE_AS_USER])


class PeerVersions:
    """The newest cluster version that each peer supports, by its last envelope."""

    def __init__(self) -> None:
        self._reports: dict[MemberId, tuple[float, int]] = {}

    def heard(self, member: MemberId, version: int, now: float) -> None:
        self._reports[member] = now, version

    def forget(self, member: MemberId) -> None:
        self._reports.pop(member, None)

    def last_reported(self, peer: MemberId) -> int:
        """The newest version that this peer has said it supports, however long ago."""
        return self._reports.get(peer, (-math.inf, versions.FIRST))[1]

    def supported(self, peers: Iterable[MemberId], now: float) -> int:
        """The highest version that this member and all these peers, including learners, support."""
        reports = [self._reports.get(peer, (-math.inf, 0)) for peer in peers]
        known = [version if now <= at + REPORT_SECONDS else versions.FIRST for at, version in reports]
        return min([versions.NEWEST, *known])


def too_new(batch: Batch, version: int) -> list[int]:
    """The positions of the commands that `version` does not allow, including kinds unknown to this member."""
    known = versions.commands_of(version)
    if not batch.kinds.translate(None, known) and batch.kinds.translate(None, _WRAPPERS) == batch.kinds:
        return []
    commands = enumerate(zip(batch.kinds, batch.requests, strict=False))
    return [place for place, (kind, request) in commands if _inner(kind, request) not in known]


def _inner(kind: int, request: bytes) -> int:
    if kind not in _WRAPPERS:
        return kind
    try:
        inner = decode_by_user(request).kind
    except msgspec.DecodeError:
        return kind  # every release rejects it as malformed
    return inner if 0 <= inner <= 0xFF else kind


def without(batch: Batch, places: list[int]) -> Batch:
    """The batch with these commands blanked. Positions and sequence stay, so it is still applied once."""
    kinds, requests = bytearray(batch.kinds), list(batch.requests)
    for place in places:
        kinds[place], requests[place] = NO_COMMAND, b""
    return msgspec.structs.replace(batch, kinds=bytes(kinds), requests=requests)


def refusing(answer: BatchAnswer, places: list[int]) -> BatchAnswer:
    """Correct the answer to a batch from `without`: the blanked commands fail with NOT_CAPABLE."""
    errors = [
        NOT_CAPABLE.number if error == MALFORMED_REQUEST.number and place in places else error
        for place, error in enumerate(answer.errors)
    ]
    return msgspec.structs.replace(answer, errors=errors)
