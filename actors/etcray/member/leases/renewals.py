# etcray: compiled
"""Whether those who renew leases may: a renewal is no command and no read, so nobody else asks."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from etcray.protocol.member import KeepAliveRequest
from etcray_storage.commands import Answer, PermissionCheck, ReadKind, Right, encode_auth, read_by

Read = Callable[[bytes, Sequence[bytes]], list[Answer]]
"""The kinds and the requests of some reads, which are answered in order."""


def renewal_errors(request: KeepAliveRequest, read: Read) -> list[int]:
    """For each lease 0, or the number of the error. If nobody said who he is, one question does for all."""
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
