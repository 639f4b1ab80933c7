"""The source's past, from its snapshot stream. That costs the source one sequential read of its database."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import chain, groupby
from operator import attrgetter
from typing import Final

from etcray.addons.source import plan
from etcray.addons.source.spool import PrivateFile, last_of_each_key
from etcray.addons.source.store import Store
from etcray.client.errors import CallError
from etcray.client.results import KeyValue
from etcray.errors import CommandFailedError
from etcray_storage.bbolt import buckets
from etcray_storage.bbolt.reader import Database
from etcray_storage.errors import Code, ForeignFileError
from etcray_storage.proto.kv_pb2 import Event
from etcray_storage.proto.rpc_pb2 import SnapshotResponse

METHOD: Final = "/etcdserverpb.Maintenance/Snapshot"
SILENCE_SECONDS_MAX: Final = 120.0
"""A download fails if no message arrives for this long."""

_PASSING: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED)


class NoSnapshotError(CommandFailedError):
    """The source refuses a snapshot, or there is no space for it. Another attempt would end alike."""


class Snapshot:
    """A snapshot of the source. It is read once, in revision order: `pairs` at most once, and then
    `events`."""

    def __init__(self, database: Database, dropped: tuple[bytes, ...], check: Callable[[], None]) -> None:
        self.compact_revision: Final = max(0, buckets.compact_revision(dict(database.pairs(buckets.META))))
        self._entries = database.pairs(buckets.KEY)
        self._dropped = dropped
        self._check = check

    def pairs(self, revision: int) -> Iterator[KeyValue]:
        """All keys at a revision, in order."""
        changes = (plan.change_of(self._event(*entry)) for entry in self._through(revision))
        with last_of_each_key(change for change in changes if change.key) as last:
            for one in last:
                if one.value is not None:
                    yield KeyValue(
                        one.key, one.value, one.create_revision, one.revision, one.version, one.lease
                    )

    def events(self, after: int) -> Iterator[list[Event]]:
        """Yield the events after a revision as a watch would: in whole revisions, about one command at a
        time."""
        for _ in self._through(after):
            pass
        batch: list[Event] = []
        size = 0
        events = (self._event(*entry) for entry in self._entries)
        for _, of_revision in groupby(events, attrgetter("kv.mod_revision")):
            for event in of_revision:
                batch.append(event)
                size += event.ByteSize()
            if size >= plan.TXN_BYTES_MAX // 2:
                self._check()
                yield batch
                batch, size = [], 0
        yield batch

    def _through(self, revision: int) -> Iterator[tuple[bytes, bytes]]:
        end = buckets.revision_key(revision + 1, 0)
        for entry in self._entries:
            if entry[0] >= end:
                self._entries = chain([entry], self._entries)
                return
            self._check()
            yield entry

    def _event(self, key: bytes, value: bytes) -> Event:
        main, _, pair, is_tombstone = buckets.read_change(key, value)
        pair.mod_revision = main
        return plan.drop_value(
            Event(type=Event.DELETE if is_tombstone else Event.PUT, kv=pair), self._dropped
        )


@contextmanager
def downloaded(source: Store, on_begin: Callable[[], None], check: Callable[[], None]) -> Iterator[Snapshot]:
    """The snapshot of the member that answered last. `on_begin` is called once that member sends it, and
    `check`, which may raise, all the time. Raises CommandFailedError."""
    with ExitStack() as stack:
        file = stack.enter_context(PrivateFile())
        for blob in _blobs(source, file, on_begin):
            check()
            file.append(blob)
        try:
            database = stack.enter_context(Database(file))
            if not database.has_checksum:
                raise ForeignFileError("it has no checksum")
            yield Snapshot(database, source.dropped, check)
        except ForeignFileError as error:
            raise CommandFailedError(f"the source's snapshot cannot be read: {error}") from error


def _blobs(source: Store, file: PrivateFile, on_begin: Callable[[], None]) -> Iterable[bytes]:
    stream, has_begun = None, False
    try:
        stream = source.stream(METHOD)
        stream.send(b"", is_last=True)
        while (message := stream.receive(SILENCE_SECONDS_MAX)) is not None:
            response = SnapshotResponse.FromString(message)
            if not has_begun:
                # The keys are sorted in a second file.
                if problem := file.lack_of_space(2 * (response.remaining_bytes + len(response.blob))):
                    raise NoSnapshotError(f"the source's snapshot does not fit: {problem}")
                has_begun = True
                on_begin()
            yield response.blob
    except CallError as error:
        if has_begun or error.code in _PASSING:
            raise CommandFailedError(f"the source's snapshot was interrupted: {error.message}") from error
        raise NoSnapshotError(f"the source refuses a snapshot: {error.message}") from error
    finally:
        if stream is not None:
            stream.cancel()
