# etcray: pure
"""Logs where slow requests spent their time.

Each batch is checked once, because its requests share their path. The stages of a write:

- waiting: at the gateway, until its batch was first sent;
- seeking: until it was sent to the member that answered, if it was sent more than once;
- log: at the leader, until it was appended;
- sync: until a majority had it on disk (each member logs its own slow syncs);
- apply: until the leader had applied it;
- answer: in transit, both ways.

A read has `confirm`, until a majority has confirmed the leader and the read index is applied, and `read`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from etcray.protocol.rpcs import METHODS
from etcray_storage.protocol.commands import OWN, CommandKind, ReadKind, decode_by_user

SLOW_REQUEST_SECONDS: Final = 0.3
"""A request that takes longer from arrival to answer is logged, as in etcd."""

KEY_BYTES_MAX: Final = 100
"""Keys are truncated to this length in the log."""


class OldestRequest(NamedTuple):
    """The request of a batch that waited longest."""

    kind: CommandKind | ReadKind
    request: bytes
    submitted_at: float
    first_sent_at: float
    batch: int
    """The number of requests in its batch."""


def log_if_slow(
    note: Callable[..., None],
    now: float,
    oldest: OldestRequest,
    sent_at: float,
    attempts: int,
    stages: Mapping[str, float] | None,
) -> None:
    """Log the oldest request of an answered batch, if it was slow. `sent_at` is the time of the last
    attempt.
    """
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
    """Return the inner kind, request and user. The user is empty for anonymous requests and the gateway's
    own.
    """
    if not kind.name.endswith("AS_USER"):
        return kind, request, ""
    by = decode_by_user(request)
    inner = CommandKind(by.kind) if isinstance(kind, CommandKind) else ReadKind(by.kind)
    return inner, by.request, "" if by.user == OWN else by.user


def key_of(kind: CommandKind | ReadKind, request: bytes) -> bytes | None:
    """Return a request's key, or None if its kind has none."""
    for method in METHODS.values():
        if any(kind is one for one in method.rpc.sent_as):  # a command and a read may have the same number
            key: bytes = method.request.FromString(request).key
            return key
    return None
