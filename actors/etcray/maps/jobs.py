"""Begins a run: waits for another driver, and decides whether the stored results belong to this call."""

from __future__ import annotations

import os
import secrets
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from typing import Any, Final, TypeVar

import msgspec
from msgspec.structs import replace

from etcray.client import Client, Delete, EtcrayError, ModRevision, Put
from etcray.client.core import calls, steps
from etcray.client.core.steps import Steps, Wait, when
from etcray.client.generated.object_base import run
from etcray.maps import fingerprints, format1, records, sources, space
from etcray.maps.errors import MapChangedError, MapError
from etcray.maps.fingerprints import ITEM_DIGEST_BYTES
from etcray.maps.inputs import Inputs, Piece
from etcray.maps.options import Options
from etcray.maps.records import Definition, Driver, Job
from etcray.support.processes import process_lives, process_started

T = TypeVar("T")

DRIVER_TTL: Final = 30
DRIVER_POLL_SECONDS: Final = 1.0
PARTS_MAX: Final = 500
"""Parts of a fingerprint that are stored, to report which one has changed."""
NAMES_SHOWN_MAX: Final = 5

_DISCARD: Final = 'use another name, or pass on_change="restart" to discard its results'


@contextmanager
def as_only_driver(client: Client, name: str) -> Iterator[None]:
    """Waits while another driver runs the job. This only saves work: the job's revision fences a driver
    that is wrongly taken for dead."""
    context, key = client._objects, records.prefix_of(name) + b"driver"
    me = Driver(socket.gethostname(), os.getpid(), process_started(os.getpid()), threading.get_ident())
    announced = None
    while True:
        pair = run(client, steps.get(context, key))
        other = records.decoded(pair, Driver)
        # An unfinished iterator of this very thread would never give way.
        if (
            pair
            and other
            and other != me
            and (other.host != me.host or process_lives(other.pid, other.started))
        ):
            if other != announced:
                sys.stderr.write(
                    f"map {name!r}: waiting for process {other.pid} on {other.host}, which runs it\n"
                )
                announced = other
            run(client, _wait_for_change(key, pair.mod_revision))
            continue
        lease = run(client, steps.kept_lease(context, DRIVER_TTL))
        try:
            is_free = ModRevision(key) == (pair.mod_revision if pair else 0)
            put = Put(key, msgspec.json.encode(me), lease=lease)
            if run(client, steps.commit(context, when(is_free).then(put)))[0].succeeded:
                yield
                return
        finally:
            lease.is_abandoned = True
            with suppress(EtcrayError):  # one attempt; it expires otherwise
                client._call(calls.revoke_lease(lease.id))


def _wait_for_change(key: bytes, revision: int) -> Steps[None]:
    if not (yield Wait(key, None, revision, DRIVER_POLL_SECONDS)):
        yield steps.Pause(DRIVER_POLL_SECONDS / 10)  # a compacted revision ends the wait at once


def define(function: Any, inputs: Inputs, options: Options) -> Definition:
    """The definition of this run's job. Call it after the first piece was read. Raises MapError."""
    named = function.func if isinstance(function, partial) else function
    definition = Definition(
        format=records.STORE_FORMAT,
        id=secrets.token_hex(8),
        nonce=secrets.token_hex(8),
        function=getattr(named, "__qualname__", type(named).__qualname__),
        codec=options.codec,
        has_keys=options.key is not None,
    )
    if options.version is not None:
        return replace(definition, version=str(options.version))
    code = fingerprints.of_code(function)
    sources.check_globals(code.imported)
    hashes = sorted((kind.__qualname__, fingerprints.of_code(kind).digest) for kind in inputs.classes)
    parts, classes = dict(islice(code.parts.items(), PARTS_MAX)), dict(hashes[:PARTS_MAX])
    return replace(definition, function_hash=code.digest, parts=parts, item_classes=classes)


class OpenJob:
    """Raises MapChangedError, before it has changed anything, if the stored job is another one."""

    def __init__(
        self,
        client: Client,
        name: str,
        wanted: Definition,
        function: Any,
        inputs: Inputs,
        first: Piece,
        options: Options,
    ) -> None:
        self._client = client
        self._on_change = options.on_change
        prefix = records.prefix_of(name)
        pair = self._run(steps.get(client._objects, prefix + b"job"))
        self.job = Job(name, pair.mod_revision if pair else 0)
        self._count = records.decoded(self._run(steps.get(client._objects, prefix + b"count")), int)
        self.is_new = pair is None
        """Whether the store has no results of earlier runs."""
        if pair is not None:
            try:
                wanted = self._adopt(records.decoded(pair, Definition), wanted, function, inputs, first)
            except MapChangedError:
                if options.on_change != "restart":
                    raise
                self.is_new = True
        if self.is_new:
            self._count = None
        self.definition = wanted
        self.job = self._run(records.define(client._objects, self.job, wanted, discards=self.is_new))
        space.remove_folders(client, name, spared_id=wanted.id)
        if pair is not None and self.is_new:
            space.reclaim(client, name, compact=None)
        self.admit(first)

    def _run(self, protocol: Steps[T]) -> T:
        return run(self._client, protocol)

    def _changed(self, what: str, advice: str = "") -> MapChangedError:
        advice = f"{advice}. Or {_DISCARD}" if advice else _DISCARD.capitalize()
        return MapChangedError(f"{what}. {advice}")

    def _adopt(
        self, stored: Definition | None, wanted: Definition, function: Any, inputs: Inputs, first: Piece
    ) -> Definition:
        """The definition under which the stored results are kept."""
        job = f"the job {self.job.name!r}"
        if stored is None:
            raise self._changed(f"{self.job.prefix.decode()}job is not a job definition")
        if stored.format > records.FILES_FORMAT:
            raise MapError(f"{job} has format {stored.format}, which needs a newer etcray")
        if stored.has_keys != wanted.has_keys:
            raise self._changed(f"{job} was started {'with' if stored.has_keys else 'without'} key=")
        if stored.codec != wanted.codec and (wanted.codec != "pickle" or self._on_change != "keep"):
            advice = 'Pass on_change="keep" to keep the results so far, as JSON made them'
            started = f'{job} was started with codec="{stored.codec}"'
            raise self._changed(started, advice if wanted.codec == "pickle" else "")
        everything = inputs.peek_all(first) if stored.format == 1 else []
        if stored.format == 1:
            self._count = stored.items
            if format1.fingerprint(everything[: stored.items]) != stored.items_hash:
                raise self._other_items(f"{stored.items:,} then, {len(everything):,} now")
            self._check_count(len(everything), is_last=True)
            if format1.fingerprint(function) == stored.function_hash:
                stored = replace(wanted, format=1)
        elif not wanted.has_keys:
            self._compare(first)
        if self._on_change != "keep" and (change := _code_change(stored, wanted)):
            advice = 'Pass on_change="keep" to compute only the missing results'
            if wanted.version is None:
                advice += ", and version= to say yourself when the code has changed"
            raise self._changed(f"the function of {job} ({stored.function}) has changed: {change}", advice)
        if stored.format == 1:  # before the definition: results must not be left without a hash
            digests = b"".join(map(fingerprints.Items(is_stream=False).digest, everything))
            context = self._client._objects
            self._run(records.write(context, self.job, Delete(self.job.prefix + b"items/", prefix=True)))
            self._run(records.write_digests(context, self.job, 0, digests, 0))
            self._count = None
            return wanted
        classes = {**stored.item_classes, **wanted.item_classes}
        return replace(wanted, format=stored.format, id=stored.id, folder=stored.folder, item_classes=classes)

    def use_files(self, folder: str) -> None:
        """Convert the job to format 3. This deletes its results in the store."""
        self.definition = replace(self.definition, format=records.FILES_FORMAT, folder=folder)
        self.job = self._run(records.define(self._client._objects, self.job, self.definition, discards=False))

    def _other_items(self, how: str, advice: str = "") -> MapChangedError:
        advice = advice or "To add, remove or reorder items, start a job with key="
        return self._changed(f"the job {self.job.name!r} was started with other items ({how})", advice)

    def _check_count(self, end: int, *, is_last: bool) -> None:
        count = self._count
        if self._on_change != "keep" and count is not None and (end > count or (is_last and end < count)):
            how = f"{count:,} then, {'' if is_last else 'at least '}{end:,} now"
            raise self._other_items(how, 'Pass on_change="keep" to keep the results of the common items')

    def _compare(self, piece: Piece) -> int:
        """Returns how many bytes of the piece's hashes are stored."""
        stored = self._run(records.read_digests(self._client._objects, self.job, piece.start, piece.end))
        size = min(len(stored), len(piece.digests))
        if stored[:size] != piece.digests[:size]:
            offset = next(at for at in range(size) if stored[at] != piece.digests[at]) // ITEM_DIGEST_BYTES
            raise self._other_items(f"item {piece.start + offset} differs: {piece.items[offset]!r:.80}")
        self._check_count(piece.end, is_last=piece.is_last)
        return len(stored)

    def admit(self, piece: Piece, discard_from: Callable[[int], None] = lambda _: None) -> None:
        """Check and record the next items, before any of them runs. `discard_from(index)` deletes results
        that are not in the store."""
        context, key = self._client._objects, self.job.prefix + b"count"
        if not self.definition.has_keys:
            try:
                stored = 0 if self.is_new else self._compare(piece)
            except MapChangedError:
                if self._on_change != "restart":
                    raise
                discard_from(piece.start)
                self._run(records.discard_from(context, self.job, piece.start))
                self.is_new, stored = True, 0
            self._run(records.write_digests(context, self.job, piece.start, piece.digests, stored))
        if piece.is_last and piece.end != self._count:
            self._run(records.write(context, self.job, Put(key, b"%d" % piece.end)))
        elif self._count is not None and (self.is_new or piece.end > self._count) and not piece.is_last:
            self._run(records.write(context, self.job, Delete(key)))
            self._count = None


def _code_change(stored: Definition, wanted: Definition) -> str:
    """Describe how the code differs; empty if it does not."""
    if stored.version != wanted.version:
        return f"version={stored.version!r} then, {wanted.version!r} now"
    names = [
        f"the items' class {name}"
        for name, digest in wanted.item_classes.items()
        if stored.item_classes.get(name, digest) != digest
    ]
    if stored.function_hash != wanted.function_hash:
        parts = [name for name, part in wanted.parts.items() if stored.parts.get(name, part) != part]
        names += parts or ["it is another one, or has other arguments, attributes or values"]
    return ", ".join(names[:NAMES_SHOWN_MAX])
