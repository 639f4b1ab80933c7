"""The source or the target: calls that survive an outage, reads in pages, and pipelined requests."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Final, TypeVar

import msgspec

from etcray.addons.source import BACKLOG_REVISIONS_MAX
from etcray.addons.source.plan import drop_value
from etcray.addons.source.spool import PrivateFile
from etcray.client import Client, GrantedLease, KeyValue, TimeToLiveResult
from etcray.client.core import watching
from etcray.client.core.http2 import Metadata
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
from etcray.support.quantities import show_bytes, show_key
from etcray_storage.errors import COMPACTED, Code
from etcray_storage.lineage import DROPPED_VALUE
from etcray_storage.proto.kv_pb2 import Event
from etcray_storage.proto.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from etcray_storage.protocol.limits import MIB

Result = TypeVar("Result")

OUTAGE_SECONDS_MAX: Final = 900.0
RETRY_SECONDS: Final = 0.5
SECTION_KEYS: Final = 4_096
PAGE_KEYS_MAX: Final = 128
PAGE_BYTES: Final = 4 * MIB
"""Pages shrink towards this size. The API has no limit in bytes, so a single page can be larger."""
WATCH_BYTES: Final = 4 * MIB
SPOOL_BYTES_MAX: Final = 1_024 * MIB
KEY_SHOWN_BYTES_MAX: Final = 512
ALL: Final = b"\0"
"""This selects all keys when it is both the key and the range end."""


def quoted(key: bytes) -> str:
    """Quote a key for a message, and shorten it if it is long."""
    return f"'{show_key(key[:KEY_SHOWN_BYTES_MAX])}{'...' if len(key) > KEY_SHOWN_BYTES_MAX else ''}'"


def is_temporary(error: EtcrayError) -> bool:
    if isinstance(error, UnavailableError):
        return error.is_passing
    # An etcd that is stopping also answers with these codes.
    stopping = error.code in (Code.CANCELED, Code.UNKNOWN, Code.INTERNAL)
    return stopping or isinstance(error, NotAnsweredError) or "too many requests" in error.message


def next_page_limit(limit: int, page: Sequence[KeyValue]) -> int:
    largest = max((len(pair.key) + len(pair.value) for pair in page), default=1)
    return max(1, min(4 * limit, PAGE_KEYS_MAX, PAGE_BYTES // largest))


class WatchEndedError(CommandFailedError):
    """The watch has lost its connection, or was too far behind. Another one may work."""


class Events:
    """One watch, which the source never sees as slow: a thread reads all that arrives, and keeps what exceeds
    `WATCH_BYTES` in a temporary file. If the watch is far behind at the source nonetheless, as after a pause
    of this process, the thread ends it."""

    def __init__(self, stream: Stream, option: str, dropped: tuple[bytes, ...], behind_max: float) -> None:
        self._stream = stream
        self._option = option
        self._dropped = dropped
        self._behind_max = behind_max
        self._changed = threading.Condition()
        self._messages: list[bytes] = []
        self._bytes = 0
        self._file = PrivateFile()
        self._spooled: deque[int] = deque()
        """The sizes of the lists of messages at the end of the file. They precede `_messages`."""
        self._end = ""
        self._reader = threading.Thread(target=self._read, name="etcray-source-watch", daemon=True)
        self._early: list[Event] = []
        self._refusal: Exception | None = None
        self.cluster_id = 0

    def start(self, revision: int, seconds: float) -> None:
        create = WatchCreateRequest(key=ALL, range_end=ALL, start_revision=revision)
        self._stream.send(WatchRequest(create_request=create).SerializeToString())
        self._reader.start()
        self._early = self.take(seconds)
        if not self.cluster_id:
            raise WatchEndedError(f"{self._option}: it does not answer a watch")

    @property
    def has_backlog(self) -> bool:
        return bool(self._spooled)

    def take(self, seconds: float) -> list[Event]:
        """The next events, in whole revisions; none after `seconds`. Once all are taken, raises
        CompactedError or CommandFailedError if the watch has ended."""
        events, self._early = self._early, []
        with self._changed:
            if not events and self._refusal is None:
                self._changed.wait_for(lambda: self._spooled or self._messages or self._end, seconds)
            if self._spooled:
                messages, end = self._unspool(), ""
            else:
                messages, self._messages, self._bytes, end = self._messages, [], 0, self._end
        for response in map(WatchResponse.FromString, messages):
            self.cluster_id = self.cluster_id or response.header.cluster_id
            events += (drop_value(event, self._dropped) for event in response.events)
            if response.compact_revision:
                self._refusal = CompactedError(
                    COMPACTED.code, COMPACTED.message, compact_revision=response.compact_revision
                )
            elif response.canceled:
                self._refusal = CommandFailedError(f"{self._option}: no watch: {response.cancel_reason}")
        if not events and (self._refusal or end):
            raise self._refusal or WatchEndedError(f"{self._option}: {end}")
        return events

    def close(self) -> None:
        self._stream.cancel()
        if self._reader.is_alive():
            self._reader.join()
        self._file.close()

    def _read(self) -> None:
        reason = "the watch has ended"
        try:
            for message in self._stream:
                with self._changed:
                    self._messages.append(message)
                    self._bytes += len(message)
                    self._changed.notify_all()
                    problem = self._spool() if self._bytes >= WATCH_BYTES else ""
                if problem := problem or self._too_far_behind(message):
                    reason = f"the watch was ended, because {problem}"
                    break
        except CallError as error:
            reason = error.message
        except OSError as error:
            reason = f"the watch's temporary file cannot be written: {error}"
        finally:
            self._stream.cancel()
            with self._changed:
                self._end = reason
                self._changed.notify_all()

    def _too_far_behind(self, message: bytes) -> str:
        response = WatchResponse.FromString(message)
        behind = response.header.revision - response.events[-1].kv.mod_revision if response.events else 0
        return f"it was {behind:,} revisions behind" if behind > self._behind_max else ""

    def _spool(self) -> str:
        """Moves the messages to the file, or returns why not."""
        if self._file.size >= SPOOL_BYTES_MAX:
            return f"the copy did not keep up for {show_bytes(SPOOL_BYTES_MAX)} of changes"
        if problem := self._file.lack_of_space(self._bytes):
            return problem
        data = msgspec.msgpack.encode(self._messages)
        self._file.append(data)
        self._spooled.append(len(data))
        self._messages, self._bytes = [], 0
        return ""

    def _unspool(self) -> list[bytes]:
        messages = msgspec.msgpack.decode(self._file.read(self._spooled.popleft()), type=list[bytes])
        if not self._spooled:
            self._file.close()
            self._file = PrivateFile()
        return messages


class Store:
    """An etcd behind a client. `option` is the command-line option that names it, for error messages."""

    def __init__(
        self,
        client: Client,
        name: str,
        option: str,
        report: Callable[[str], None] = lambda _: None,
        outage_seconds: float | None = None,
        *,
        dropped: tuple[bytes, ...] = (),
        replays_all: bool = False,
    ) -> None:
        """`pairs` and `events` drop the values under the prefixes `dropped`. With `replays_all`, a watch may
        be any number of revisions behind."""
        self.dropped: Final = dropped
        self.backlog_max: Final = math.inf if replays_all else BACKLOG_REVISIONS_MAX
        self._outage_seconds = OUTAGE_SECONDS_MAX if outage_seconds is None else outage_seconds
        self.client = client
        self._name = name
        self._option = option
        self._report = report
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
                is_overdue = not self._outage_seconds if deadline is None else time.monotonic() > deadline
                if is_overdue or not self._was_reached or not is_temporary(error):
                    raise CommandFailedError(f"{self._option}: {error}") from error
                if deadline is None:
                    deadline = time.monotonic() + self._outage_seconds
                    self._report(f"the {self._name} is unavailable, retrying: {error}")
                time.sleep(RETRY_SECONDS)
            else:
                if deadline is not None:
                    self._report(f"the {self._name} is available again")
                self._was_reached = True
                return result

    def revision(self) -> int:
        """The store's current revision, from a linearizable read."""
        return self.call(lambda: self.client.range(ALL, count_only=True)).revision

    def has_compacted(self, revision: int) -> bool:
        try:
            self.call(lambda: self.client.range(ALL, count_only=True, revision=revision))
        except CompactedError:
            return True
        return False

    def compact_revision(self) -> int:
        """The store's compact revision; 0 if it was never compacted. etcd reports it only when it refuses a
        watch."""
        if self.has_compacted(1):
            try:
                with self.events(1) as events:
                    events.take(self.client.timeout)
            except CompactedError as error:
                return error.compact_revision or 0
            raise CommandFailedError(f"{self._option}: it does not tell its compact revision")
        return 0

    @contextmanager
    def events(self, start_revision: int) -> Iterator[Events]:
        """A watch of all keys that ends with its connection. The client's own watch would reconnect, possibly
        to a server that was restored meanwhile."""
        self.revision()  # chooses an endpoint that answers, and renews the token
        try:
            stream = self.stream(watching.METHOD, watching.METADATA)
        except CallError as error:
            raise WatchEndedError(f"{self._option}: {error.message}") from error
        # The source moves on between the check of a backlog and the watch's first response.
        events = Events(stream, self._option, self.dropped, 2 * self.backlog_max)
        try:
            events.start(start_revision, self.client.timeout)
            yield events
        finally:
            events.close()

    def stream(self, method: str, metadata: Metadata = ()) -> Stream:
        """A call to the endpoint that answered last. Raises CallError."""
        return self.client._channels.stream(self.client._rotation.current, method, metadata)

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
                yield from map(self._as_kept, page)
                start = page.kvs[-1].key + b"\0" if page.more else end
                limit = next_page_limit(limit, page.kvs)
            if not section.more:
                return

    def first_pairs(self, prefix: bytes, count: int) -> list[KeyValue]:
        return list(map(self._as_kept, self.call(lambda: self.client.get_prefix(prefix, limit=count))))

    def _as_kept(self, pair: KeyValue) -> KeyValue:
        return replace(pair, value=DROPPED_VALUE) if pair.key.startswith(self.dropped) else pair

    def lease_ids(self) -> set[int]:
        self.revision()  # etcd lists leases from the local state of a member, which this brings up to date
        return set(self.call(self.client.leases))

    def lease(self, lease: int, *, keys: bool = False) -> TimeToLiveResult | None:
        """Return a lease's TTL, or None if it does not exist. An overdue lease exists until it is revoked."""
        found = self.time_to_live(lease, keys=keys)
        return found if found.granted_ttl > 0 else None

    def time_to_live(self, lease: int, *, keys: bool = False) -> TimeToLiveResult:
        """Also answers for a deadline, whose `granted_ttl` is 0."""
        return self.call(lambda: GrantedLease(self.client, lease, 0, 0.0).time_to_live(keys))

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
