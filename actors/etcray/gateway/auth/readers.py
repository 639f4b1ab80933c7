# etcray: compiled
"""Caches the keys that each user may read, so that a new watch needs no permission check by a member.

The cache is used only while the gateway polls for events. Whoever learns that it may be stale calls `forget`:
the Auth service after each of its commands, and the watch feed when a poll fails or reports an auth change.
Refusals are not cached, so a permission that was just granted works at once.
"""

from __future__ import annotations

import asyncio
from typing import Final, final

from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.gateway.dispatch.proposals import Reply
from etcray_storage.errors import PERMISSION_DENIED, EtcdError, error_by_number
from etcray_storage.machine.key_set import OPEN_END, KeySet
from etcray_storage.protocol.commands import By, ReadKind, decode_readable

READERS_MAX: Final = 10_000
"""The size limit of the cache, which is cleared when it is full."""

_ALL_KEYS: Final = KeySet([(b"", OPEN_END)])


@final
class PermissionRead:
    """One read of a user's permissions. Its methods may be called once `reply` is done."""

    __slots__ = ("_keys", "reply")

    def __init__(self, reply: asyncio.Future[Reply]) -> None:
        self.reply = reply
        self._keys: KeySet | None = None

    def error(self) -> EtcdError | None:
        error = self.reply.exception()
        assert error is None or isinstance(error, EtcdError), "as the dispatcher has it"
        return error

    def keys(self) -> KeySet:
        """The readable keys. Raises the read's error."""
        if self._keys is None:
            readable = decode_readable(self.reply.result().body)
            # An interval that ends at \0 has only the empty key. As a range end, \0 would mean no end.
            ranges = [(start, end or OPEN_END) for start, end in readable.intervals if end != OPEN_END]
            self._keys = _ALL_KEYS if readable.is_all else KeySet(ranges)
        return self._keys

    def refusal(self, key: bytes, range_end: bytes) -> EtcdError | None:
        """Why the user cannot watch this range; None if they can."""
        error = self.error()
        if error is None and not self.keys().holds(key, range_end):
            return error_by_number(PERMISSION_DENIED.number)
        return error


@final
class Readers:
    """The cache of one gateway."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._known: dict[By, KeySet] = {}
        self._unsent: dict[tuple[By, bool], PermissionRead] = {}
        self._unsent_batch = 0
        """The reads in `_unsent` have not been sent while the router's next batch has this number."""

    def allows(self, by: By, key: bytes, range_end: bytes) -> bool:
        """Whether the user is known to have the permission. False means that a member must be asked."""
        keys = self._known.get(by)
        return keys is not None and keys.holds(key, range_end)

    def forget(self) -> None:
        """Clear the cache. Reads in flight fill the old dictionary, because they may predate the change."""
        self._known = {}

    def read(self, by: By, *, serializable: bool = False) -> PermissionRead:
        """Start a read, whose result is cached if it is linearizable. Callers share it until it is sent, so
        none may cancel it. Raises EtcdError if the dispatcher takes no read."""
        batch = self._dispatcher.router.next_number
        if batch != self._unsent_batch:
            self._unsent_batch = batch
            self._unsent.clear()
        read = self._unsent.get((by, serializable))
        if read is None or read.reply.done():
            read = self._unsent[by, serializable] = self._start(by, serializable)
        return read

    def _start(self, by: By, serializable: bool) -> PermissionRead:
        known = self._known
        read = PermissionRead(self._dispatcher.read(ReadKind.READABLE, b"", by, serializable=serializable))

        def remember(reply: asyncio.Future[Reply]) -> None:
            if len(known) >= READERS_MAX:
                known.clear()
            if reply.exception() is None and not serializable:
                known[by] = read.keys()

        read.reply.add_done_callback(remember)
        return read
