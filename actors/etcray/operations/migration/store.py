"""The source or the target: calls that survive an outage, reads in pages, and pipelined requests."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, TypeVar

from etcray.client import Client, GrantedLease, KeyValue, TimeToLiveResult
from etcray.client.errors import (
    CallError,
    CompactedError,
    EtcrayError,
    FutureRevisionError,
    NotAnsweredError,
    UnavailableError,
)
from etcray.client.sync.channels import Stream
from etcray.errors import CommandFailedError
from etcray.support.quantities import show_key
from etcray_storage.errors import Code
from etcray_storage.limits import MIB

Result = TypeVar("Result")

OUTAGE_SECONDS_MAX: Final = 900.0
RETRY_SECONDS: Final = 0.5
SECTION_KEYS: Final = 4_096
PAGE_KEYS_MAX: Final = 128
PAGE_BYTES: Final = 4 * MIB
"""Pages shrink towards this size. The API has no limit in bytes, so a single page can be larger."""
KEY_SHOWN_BYTES_MAX: Final = 512
ALL: Final = b"\0"
"""As a key and as a range end: all keys."""


def quoted(key: bytes) -> str:
    """A key for a message."""
    return f"'{show_key(key[:KEY_SHOWN_BYTES_MAX])}{'...' if len(key) > KEY_SHOWN_BYTES_MAX else ''}'"


def is_temporary(error: EtcrayError) -> bool:
    if isinstance(error, UnavailableError):
        return error.is_passing
    # An etcd that is stopping also answers with these codes.
    stopping = error.code in (Code.CANCELED, Code.UNKNOWN, Code.INTERNAL)
    return stopping or isinstance(error, NotAnsweredError) or "too many requests" in error.message


class Store:
    """`option`: the command-line option that names it, for errors."""

    def __init__(self, client: Client, name: str, option: str, tell: Callable[[str], None]) -> None:
        self.client = client
        self._name = name
        self._option = option
        self._tell = tell
        self._was_reached = False

    def call(self, attempt: Callable[[], Result], *expected: type[EtcrayError]) -> Result:
        """Repeat `attempt` during an outage, unless this store has never answered. Errors about revisions and
        the `expected` ones are raised as they are, all others as CommandFailedError."""
        deadline = None
        while True:
            try:
                result = attempt()
            except EtcrayError as error:
                if isinstance(error, (CompactedError, FutureRevisionError, *expected)):
                    raise
                is_overdue = deadline is not None and time.monotonic() > deadline
                if is_overdue or not self._was_reached or not is_temporary(error):
                    raise CommandFailedError(f"{self._option}: {error}") from error
                if deadline is None:
                    deadline = time.monotonic() + OUTAGE_SECONDS_MAX
                    self._tell(f"the {self._name} is unavailable, retrying: {error}")
                time.sleep(RETRY_SECONDS)
            else:
                if deadline is not None:
                    self._tell(f"the {self._name} is available again")
                self._was_reached = True
                return result

    def revision(self) -> int:
        """The current one, by a linearizable read."""
        return self.call(lambda: self.client.range(ALL, count_only=True)).revision

    def has_compacted(self, revision: int) -> bool:
        try:
            self.call(lambda: self.client.range(ALL, count_only=True, revision=revision))
        except CompactedError:
            return True
        return False

    def get(self, key: bytes, revision: int = 0) -> KeyValue | None:
        return self.call(lambda: self.client.get(key, revision=revision))

    def pairs(self, revision: int) -> Iterator[KeyValue]:
        """All keys at a revision, in order. Raises CompactedError.

        A server counts the whole range for every page. So pages are read from sections of SECTION_KEYS
        keys, and only the request that finds a section's end covers all remaining keys."""
        read = partial(self.client.range, revision=revision)
        start, limit = ALL, 1
        while True:
            section = self.call(partial(read, start, ALL, limit=SECTION_KEYS, keys_only=True))
            if not section.kvs:
                return
            end = section.kvs[-1].key + b"\0"
            while start < end:
                page = self.call(partial(read, start, end, limit=limit))
                yield from page
                start = page.kvs[-1].key + b"\0" if page.more else end
                largest = max((len(pair.key) + len(pair.value) for pair in page), default=1)
                limit = max(1, min(4 * limit, PAGE_KEYS_MAX, PAGE_BYTES // largest))
            if not section.more:
                return

    def lease_ids(self) -> set[int]:
        self.revision()  # etcd lists leases from the local state of a member, which this brings up to date
        return set(self.call(self.client.leases))

    def lease(self, lease: int, *, keys: bool = False) -> TimeToLiveResult | None:
        """None if it does not exist. A lease that is overdue but not yet revoked does exist."""
        found = self.call(lambda: GrantedLease(self.client, lease, 0, 0.0).time_to_live(keys))
        return found if found.granted_ttl > 0 else None

    def pipeline(self, method: str, calls: Sequence[Sequence[bytes]], seconds: float) -> list[bytes]:
        """Start all calls in order, each with its request messages, then wait for the answers. Nothing is
        retried: after a failure, the answers received so far are returned."""
        client = self.client
        endpoint = client._rotation.current
        streams: list[Stream] = []
        answers: list[bytes] = []
        try:
            for requests in calls:
                streams.append(client._channels.stream(endpoint, method, seconds=seconds))
                for number, request in enumerate(requests, 1):
                    streams[-1].send(request, is_last=number == len(requests))
            for stream in streams:
                answers.extend(stream)
        except CallError as error:
            client._rotation.after_failure(error.code, endpoint)
            for stream in streams:
                stream.failed(error)
                stream.cancel()
        return answers
