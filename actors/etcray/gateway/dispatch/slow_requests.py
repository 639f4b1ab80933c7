# etcray: pure, compiled
"""What clients waited for, when they waited long.

Pure: `now` is given. Looked at once for each batch, because its requests had the same way. The stages:

    waiting   at the gateway, for a batch to leave
    seeking   until it was sent to the member that answered, if it was sent more than once
    log       at the leader, until its log took it
    sync      until a majority had it on their disks; what took a disk long is in its member's own log
    apply     until the leader had applied it
    answer    on the way there and back

Reads have `confirm`, until a majority has confirmed the leader and what is committed is applied, and `read`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from etcray.protocol.rpcs import METHODS
from etcray_storage.commands import OWN, CommandKind, ReadKind, decode_by_user

SLOW_REQUEST_SECONDS: Final = 0.3
"""From its arrival to its answer; as etcd's."""

KEY_BYTES_MAX: Final = 100
"""Shown of a key."""


class Oldest(NamedTuple):
    """The request of a batch that waited longest."""

    kind: CommandKind | ReadKind
    request: bytes
    submitted_at: float
    first_sent_at: float
    batch: int
    """Requests that went together with it, itself included."""


def look(
    note: Callable[..., None],
    now: float,
    oldest: Oldest,
    sent_at: float,
    attempts: int,
    stages: Mapping[str, float] | None,
) -> None:
    """A batch was answered, which had been sent `attempts` times, and last at `sent_at`."""
    seconds = now - oldest.submitted_at
    if seconds <= SLOW_REQUEST_SECONDS:
        return
    kind, request, user = _unwrapped(oldest.kind, oldest.request)
    fields: dict[str, Any] = {"request": kind.name.lower()}
    if user:
        fields["user"] = user
    key = key_of(kind, request)
    if key is not None:
        fields["key"] = key[:KEY_BYTES_MAX].decode(errors="backslashreplace")
    fields["batch"] = oldest.batch
    fields["seconds"] = seconds
    fields["waiting"] = oldest.first_sent_at - oldest.submitted_at
    if attempts > 1:
        fields["attempts"] = attempts
        fields["seeking"] = sent_at - oldest.first_sent_at
    at_member = 0.0
    if stages is not None:
        fields.update(stages)
        at_member = sum(stages.values())
    fields["answer"] = max(0.0, now - sent_at - at_member)
    note("slow_request", **fields)


def _unwrapped(kind: CommandKind | ReadKind, request: bytes) -> tuple[CommandKind | ReadKind, bytes, str]:
    """What somebody sent, and who; empty if nobody said that, or the gateway asked for itself."""
    if not kind.name.endswith("AS_USER"):
        return kind, request, ""
    by = decode_by_user(request)
    inner = CommandKind(by.kind) if isinstance(kind, CommandKind) else ReadKind(by.kind)
    return inner, by.request, "" if by.user == OWN else by.user


def key_of(kind: CommandKind | ReadKind, request: bytes) -> bytes | None:
    """Of a request that has one."""
    for method in METHODS.values():
        if any(kind is one for one in method.rpc.sent_as):  # a command and a read may have the same number
            key: bytes = method.request.FromString(request).key
            return key
    return None
