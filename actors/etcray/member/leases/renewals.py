# etcray: compiled
"""Checks permissions for lease renewals, which bypass the state machine's checks of commands and reads."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from etcray.protocol.member import KeepAliveRequest
from etcray_storage.commands import Answer, PermissionCheck, ReadKind, Right, encode_auth, read_by

Read = Callable[[bytes, Sequence[bytes]], list[Answer]]
"""Takes the kinds and the requests of some reads, and returns their answers in order."""


def renewal_errors(request: KeepAliveRequest, read: Read) -> list[int]:
    """For each lease, 0 or an error number. Without credentials, one check covers all leases."""
    leases = request.leases
    if not leases:
        return []
    if not request.by:
        anybody = read_by(("", 0, 0, 0), ReadKind.MAY, encode_auth(PermissionCheck(Right.SIGNED_IN)))
        return [read(bytes([anybody[0]]), [anybody[1]])[0].error] * len(leases)
    questions = [
        read_by(by or ("", 0, 0, 0), ReadKind.MAY, encode_auth(PermissionCheck(Right.RENEW, lease=lease)))
        for by, lease in zip(request.by, leases, strict=True)
    ]
    answers = read(bytes([kind for kind, _ in questions]), [question for _, question in questions])
    return [answer.error for answer in answers]
