# etcray: pure
"""What to write to the target, and in which revision."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import chain, groupby
from operator import attrgetter
from typing import Final, NamedTuple

from etcray.client.results import KeyValue, key_value
from etcray_storage.lineage import DROPPED_VALUE, IMPORT_MARKER
from etcray_storage.proto.kv_pb2 import Event
from etcray_storage.protocol.limits import KIB, MIB, REQUEST_BYTES_MAX

MARKER: Final = IMPORT_MARKER
"""Exists at the target during a copy. A migration stores in it the revision that wrote it."""

TXN_CHANGES_MAX: Final = 64 * 64 - 1
"""The most changes in one transaction. Under the limit of 128 operations, a transaction can hold 64 nested
transactions of 64 operations each. One operation is reserved for the marker."""
TXN_BYTES_MAX: Final = REQUEST_BYTES_MAX - KIB
DELETIONS_PER_REVISION: Final = 1_024
"""A migration cannot know when a key was deleted, so it spreads deletions over the first revisions."""
LOST_DELETION_BYTES_MAX: Final = 8 * MIB
"""A syncer records the deletions that it missed at the revision after the gap, as the history does. A
revision is one log entry, so those beyond this size go to the revisions just before it."""
_FRAMING_BYTES: Final = 48

SECRETS: Final = (b"/registry/secrets/", b"/kubernetes.io/secrets/")
"""Where Kubernetes and OpenShift keep Secrets."""
_ENCRYPTED: Final = b"k8s:enc:"

Pair = tuple[KeyValue | None, KeyValue | None]
"""One key at the target and at the source."""


class Change(NamedTuple):
    """A put, or a deletion if `value` is None."""

    revision: int
    """The earliest revision of the target in which it may be written."""
    key: bytes
    value: bytes | None = None
    lease: int = 0
    range_end: bytes = b""
    create_revision: int = 0
    version: int = 0
    """Only a syncer can set `create_revision` and `version`."""

    @property
    def size(self) -> int:
        """An upper bound of its bytes in a transaction, including a comparison of its key."""
        return 2 * (len(self.key) + len(self.range_end)) + len(self.value or b"") + _FRAMING_BYTES


def side_by_side(target: Iterator[KeyValue], source: Iterator[KeyValue]) -> Iterator[Pair]:
    """Merge two sequences that are sorted by key."""
    old, new = next(target, None), next(source, None)
    while old is not None or new is not None:
        if new is None or (old is not None and old.key < new.key):
            yield old, None
            old = next(target, None)
        elif old is None or new.key < old.key:
            yield None, new
            new = next(source, None)
        else:
            yield old, new
            old, new = next(target, None), next(source, None)


def same_content(old: KeyValue | None, new: KeyValue | None) -> bool:
    return old is not None and new is not None and (old.value, old.lease) == (new.value, new.lease)


def identical(old: KeyValue | None, new: KeyValue | None) -> bool:
    """Same content and same revisions. Versions are not compared: a copy does not keep them."""
    if old is None or new is None or not same_content(old, new):
        return False
    return (old.create_revision, old.mod_revision) == (new.create_revision, new.mod_revision)


def is_current(old: KeyValue | None, new: KeyValue | None, *, keep_revisions: bool) -> bool:
    """Whether the target's key can stay as it is. With `keep_revisions`, its mod_revision must not be below
    the source's: a client could remember that revision for an older value, and its compare-and-swap would
    then wrongly succeed."""
    if old is None or new is None or not same_content(old, new):
        return False
    return not keep_revisions or old.mod_revision >= new.mod_revision


class Ownership:
    """Collects evidence on whether the keys that a copy would overwrite or delete came from the source."""

    def __init__(self) -> None:
        self._shared = 0
        """Both sides have the same history up to this revision."""
        self._unrelated = 0
        """The highest mod_revision among the target's keys that are not earlier versions of the source's
        keys."""
        self._newest: KeyValue | None = None

    def observe(self, old: KeyValue | None, new: KeyValue | None) -> None:
        if old is None:
            return
        if old.key == MARKER or identical(old, new):
            self._shared = max(self._shared, old.mod_revision)
        elif not same_content(old, new):
            if self._newest is None or old.mod_revision > self._newest.mod_revision:
                self._newest = old
            if new is None or new.create_revision != old.create_revision or new.version <= old.version:
                self._unrelated = max(self._unrelated, old.mod_revision)

    @property
    def suspect(self) -> KeyValue | None:
        """The most recently written key that would be lost, unless it is from the shared history. If the
        source once had exactly this version, all older ones came from the source too."""
        newest = self._newest
        return newest if newest is not None and newest.mod_revision > self._shared else None

    @property
    def has_only_earlier_versions(self) -> bool:
        """Whether the keys at risk that are newer than the shared history are all earlier versions of the
        source's keys. This is weaker evidence, used if the source has compacted the suspect's revision."""
        return self._shared > 0 and self._unrelated <= self._shared


def changes_for(pairs: Iterable[Pair], start: int, goal: int, *, keep_revisions: bool) -> Iterator[Change]:
    """The changes that turn the target at revision `start` into the source at revision `goal`, in key
    order."""
    deletions = 0

    def deletion(key: bytes, last_key: bytes, before: int) -> Change:
        nonlocal deletions
        revision = min(start + 1 + deletions // DELETIONS_PER_REVISION, before - 1) if keep_revisions else 0
        deletions += 1
        return Change(revision, key, range_end=b"" if key == last_key else last_key + b"\0")

    run: tuple[bytes, bytes] | None = None  # first and last of consecutive keys that only the target has
    for old, new in pairs:
        if run is not None and (new is not None or (old is not None and run[0] < MARKER <= old.key)):
            yield deletion(*run, before=goal + 1)
            run = None
        if new is None:
            if old is not None and old.key != MARKER:
                run = (old.key if run is None else run[0], old.key)
        elif not is_current(old, new, keep_revisions=keep_revisions):
            if keep_revisions and new.create_revision > start + (old is not None):
                if old is not None:
                    yield deletion(new.key, new.key, before=new.create_revision)
                if new.create_revision < new.mod_revision:
                    # Locks and elections order their waiters by create_revision.
                    yield Change(new.create_revision, new.key, b"")
            yield Change(new.mod_revision if keep_revisions else 0, new.key, new.value, new.lease)
    if run is not None:
        yield deletion(*run, before=goal + 1)


def transactions(changes: Iterable[Change], start: int, goal: int) -> Iterator[list[Change]]:
    """Yield one list of changes for each revision after `start`, at least up to `goal`. An empty list only
    advances the revision.

    `changes` must be sorted by revision. If a change's revision has passed or is full, the change goes into
    the next revision that has space."""
    revision = start + 1
    batch: list[Change] = []
    keys: set[bytes] = set()
    size = 0
    for change in changes:
        is_full = len(batch) == TXN_CHANGES_MAX or size + change.size > TXN_BYTES_MAX or change.key in keys
        while change.revision > revision or (batch and is_full):
            yield batch
            revision, batch, keys, size = revision + 1, [], set(), 0
        batch.append(change)
        keys.add(change.key)
        size += change.size
    if batch:
        yield batch
        revision += 1
    for _ in range(revision, goal + 1):
        yield []


class DivergedError(Exception):
    """The source's past differs from the copy's."""


def exact(pair: KeyValue) -> Change:
    return Change(
        pair.mod_revision, pair.key, pair.value, pair.lease, b"", pair.create_revision, pair.version
    )


def change_of(event: Event) -> Change:
    pair = event.kv
    return Change(pair.mod_revision, pair.key) if event.type == Event.DELETE else exact(key_value(pair))


def drop_value(event: Event, prefixes: tuple[bytes, ...]) -> Event:
    """Replaces the event's value if its key has one of the prefixes."""
    if event.type == Event.PUT and event.kv.key.startswith(prefixes):
        event.kv.value = DROPPED_VALUE
    return event


def is_same_version(old: KeyValue | None, new: KeyValue | None) -> bool:
    """Whether both versions are equal as far as is known: a copy that was restored from a backup may drop
    other values than the original did."""
    if old is not None and new is not None and DROPPED_VALUE in (old.value, new.value):
        return replace(old, value=new.value) == new
    return old == new


def secrets_prefix(key: bytes, value: bytes | None) -> str:
    """The prefix of the Kubernetes Secret that this is; empty for anything else, and if the Secret is dropped
    or encrypted."""
    if not key.startswith(SECRETS) or not value or value.startswith((DROPPED_VALUE, _ENCRYPTED)):
        return ""
    return next(prefix for prefix in SECRETS if key.startswith(prefix)).decode()


def exact_changes(pairs: Iterable[Pair], start: int, goal: int) -> Iterator[Change]:
    """Like `changes_for`, for a target that takes revisions and versions as given. Raises DivergedError for a
    difference that no revision after `start` explains."""
    deleted_bytes = 0
    for old, new in pairs:
        if is_same_version(old, new) or (old is not None and old.key == MARKER):
            continue
        if new is not None and new.mod_revision > start:
            yield exact(new)
        elif new is None and old is not None and goal > start:
            deletion = Change(max(goal - deleted_bytes // LOST_DELETION_BYTES_MAX, start + 1), old.key)
            deleted_bytes += deletion.size
            yield deletion
        else:
            key = next(pair.key for pair in (old, new) if pair is not None)
            raise DivergedError(f"key {key[:128].decode(errors='replace')!r} differs at revision {start}")


def commands(changes: Iterable[Change]) -> Iterator[list[Change]]:
    """Whole revisions, in lists of about `TXN_BYTES_MAX`. `changes` are sorted by revision."""
    command: list[Change] = []
    size = 0
    for _, of_revision in groupby(changes, attrgetter("revision")):
        for change in of_revision:
            command.append(change)
            size += change.size
        if size >= TXN_BYTES_MAX:
            yield command
            command, size = [], 0
    if command:
        yield command


def marked_commands(
    changes: Iterable[Change], start: int, goal: int, marker: KeyValue | None
) -> Iterator[list[Change]]:
    """Like `commands`, with the writes of the marker that flags an unfinished copy. The marker's value is
    `goal`, and it exists at the revisions after `start` and before `goal`. Each command rewrites the marker
    in its last revision, which extends the history's gap."""
    created, version = (start + 1, 0) if marker is None else (marker.create_revision, marker.version)

    def mark(revision: int) -> Change:
        nonlocal version
        version += 1
        return Change(revision, MARKER, b"%d" % goal, 0, b"", created, version)

    first = [mark(start + 1)] if marker is None and start + 1 < goal else []
    last = [Change(goal, MARKER)] if first or marker is not None else []
    for command in commands(chain(first, changes, last)):
        revision = command[-1].revision
        is_marked = revision == goal or (first and revision == start + 1)
        yield command if is_marked else [*command, mark(revision)]


class Comparison:
    """The result of comparing all keys."""

    def __init__(self, pairs: Iterable[Pair], *, keep_revisions: bool) -> None:
        self.keys = 0
        self.difference: bytes | None = None
        """The first key that differs; the comparison stops there."""
        self.same_revisions = True
        self.other_versions = 0
        for old, new in pairs:
            if old is None or new is None or not is_current(old, new, keep_revisions=keep_revisions):
                self.difference = next(pair.key for pair in (old, new) if pair is not None)
                return
            self.keys += 1
            self.same_revisions &= identical(old, new)
            self.other_versions += old.version != new.version
