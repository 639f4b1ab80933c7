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
from typing import Any, Concatenate, Final, ParamSpec, TypeVar

import msgspec
from msgspec.structs import replace

from etcray.client import Client, Delete, EtcrayError, ModRevision, Put
from etcray.client.core import calls, steps
from etcray.client.core.steps import Context, Steps, Wait, when
from etcray.client.generated.object_base import run
from etcray.maps import records, space
from etcray.maps.encoding import Decoder
from etcray.maps.errors import MapChangedError, MapError, warn
from etcray.maps.folder import files, folders
from etcray.maps.folder.files import Catalog
from etcray.maps.folder.writer import Writer
from etcray.maps.identity import fingerprints, format1, sources
from etcray.maps.identity.fingerprints import ITEM_DIGEST_BYTES
from etcray.maps.opening import moving
from etcray.maps.opening.inputs import Inputs, Piece
from etcray.maps.options import Options
from etcray.maps.records import CHUNK_BYTES, FILES_FORMAT, OLDER_FILES_FORMAT, Definition, Driver, Job
from etcray.support.processes import process_lives, process_started
from etcray_storage import urls

P = ParamSpec("P")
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
    """Raises MapChangedError, before it has changed anything, if the stored job is another one. If the
    job's folder has files, they say what the job is, whatever the store says."""

    def __init__(
        self,
        client: Client,
        name: str,
        wanted: Definition,
        function: Any,
        inputs: Inputs,
        first: Piece,
        options: Options,
        folder: str,
    ) -> None:
        self.client, self.options = client, options
        self.decoder = Decoder(client, name, options.codec)
        self._on_change = options.on_change
        context, prefix = client._objects, records.prefix_of(name)
        pair = run(client, steps.get(context, prefix + b"job"))
        self.job = Job(name, pair.mod_revision if pair else 0)
        self._count = records.decoded(run(client, steps.get(context, prefix + b"count")), int)
        self._chunk = b""
        """The hashes of the items that precede the next piece in its chunk."""
        self._differs_at = 0
        stored = known = records.decoded(pair, Definition)
        if stored and stored.format > FILES_FORMAT:
            raise MapError(f"the job {name!r} has format {stored.format}, which needs a newer etcray")
        if stored and stored.folder and not folder:
            folder = folders.folder_in(folders.storage_of(stored.folder), name)
        self.writer = Writer(folder, name) if folder else None
        summary = run(client, records.summarize(context, name)) if folder else None
        done = summary.done if summary else 0
        self._catalog: Catalog | None = None
        """The earlier results, if their items' hashes are in files."""
        if self.writer and self.writer.catalog.files:
            self._catalog, head = self.writer.catalog, self.writer.catalog.files[0].head
            known, self._count = head.definition, head.count
            if stored and stored.id != known.id and stored.format < FILES_FORMAT and done:
                raise MapError(
                    f"{urls.shown(folder)} has a job {name!r}, and the store has another one with {done:,} "
                    f"results. To keep only the first, call delete_map({name!r}). Or pass another storage="
                )
        elif stored and stored.format == FILES_FORMAT:
            self._catalog = files.catalog_in(stored.folder, stored.id)
        self.is_new = pair is None and known is None
        """Whether there are no results of earlier runs."""
        try:
            wanted = wanted if self.is_new else self._adopt(known, wanted, function, inputs, first)
        except MapChangedError:
            if options.on_change != "restart":
                raise
            self.is_new = True
        self.definition, self._count = wanted, None if self.is_new else self._count
        goes_on = bool(stored and known and stored.id == known.id and not self.is_new)
        if self.writer:
            self.writer.take_over(wanted, self._count, discards=self.is_new)
            if stored and goes_on:
                self._gather(self.writer, stored, done)
            self.definition = replace(wanted, format=FILES_FORMAT, folder=folder)
        self.job = self.run(records.define, self.definition, discards=not goes_on)
        older = [] if self.writer else [b"folders/" + wanted.id.encode()]
        space.remove_folders(client, name, [records.CURRENT_FOLDER, *older])
        if pair and (self.is_new or (self.writer and stored and stored.format < OLDER_FILES_FORMAT)):
            space.reclaim(client, name, compact=None)
        self.admit(first)

    def _gather(self, writer: Writer, stored: Definition, done: int) -> None:
        """Move the job's earlier results into its folder. `stored` is the job's definition in the store, and
        `done` is the number of results that the store reports."""
        name, here, unknown = self.job.name, urls.shown(writer.folder), 0
        if stored.format < FILES_FORMAT:  # first stop the tasks of earlier runs
            older = replace(self.definition, format=max(stored.format, 2), folder=stored.folder)
            self.job = self.run(records.define, older, discards=False)
            unknown = moving.from_older_format(self.client, self.job, older, writer)
            writer.settle()
        elif stored.folder != writer.folder:
            source = Catalog([]) if writer.files else self._catalog
            with suppress(MapError):  # an interrupted copy goes on, if its source is in reach
                if writer.files and not _code_change(stored, self.definition):
                    source = files.catalog_in(stored.folder, stored.id)
            if source and (copied := moving.from_other_folder(source, writer)):
                warn(
                    f"{copied:,} results of the job {name!r} were copied to {here}. Their files in "
                    f"{urls.shown(stored.folder)} are no longer used"
                )
                writer.settle()
        lost = done - len(writer.catalog)
        may_be_out_of_reach = not writer.files or stored.format < OLDER_FILES_FORMAT
        if lost > 0 and may_be_out_of_reach and self._on_change == "error":
            raise MapError(
                f"the files with {lost:,} results of the job {name!r} are missing or damaged in "
                f"{urls.shown(stored.folder or here)}. If they have moved, pass their new storage=. Or "
                'pass on_change="keep" to compute them again'
            )
        if (lost := max(lost, unknown)) > 0:  # without their keys, the older folders are not removed
            warn(f"the job {name!r} has lost {lost:,} results, which will be computed again")
            self.run(records.write, Delete(self.job.prefix + b"folders/", prefix=True))

    def run(
        self, protocol: Callable[Concatenate[Context, Job, P], Steps[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run a protocol of `records` for this job."""
        return run(self.client, protocol(self.client._objects, self.job, *args, **kwargs))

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
        if stored.has_keys != wanted.has_keys:
            raise self._changed(f"{job} was started {'with' if stored.has_keys else 'without'} key=")
        if stored.codec != wanted.codec and (wanted.codec != "pickle" or self._on_change != "keep"):
            advice = 'Pass on_change="keep" to keep the results so far, as they were converted'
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
            self._compare(first, self._catalog)
        if self._on_change != "keep" and (change := _code_change(stored, wanted)):
            advice = 'Pass on_change="keep" to compute only the missing results'
            if wanted.version is None:
                advice += ", and version= to say yourself when the code has changed"
            raise self._changed(f"the function of {job} ({stored.function}) has changed: {change}", advice)
        if stored.format == 1:  # before the definition: results must not be left without a hash
            digests = b"".join(map(fingerprints.Items(is_stream=False).digest, everything))
            self.run(records.write, Delete(self.job.prefix + b"items/", prefix=True))
            self.run(records.write_digests, 0, digests, 0)
            self._count = None
            return wanted
        classes = {**stored.item_classes, **wanted.item_classes}
        return replace(wanted, format=stored.format, id=stored.id, folder=stored.folder, item_classes=classes)

    def _other_items(self, how: str, advice: str = "") -> MapChangedError:
        advice = advice or "To add, remove or reorder items, start a job with key="
        return self._changed(f"the job {self.job.name!r} was started with other items ({how})", advice)

    def _check_count(self, end: int, *, is_last: bool) -> None:
        count = self._count
        if self._on_change != "keep" and count is not None and (end > count or (is_last and end < count)):
            self._differs_at = min(count, end)
            how = f"{count:,} then, {'' if is_last else 'at least '}{end:,} now"
            raise self._other_items(how, 'Pass on_change="keep" to keep the results of the common items')

    def _compare(self, piece: Piece, catalog: Catalog | None) -> int:
        """Returns how many bytes of hashes the store has, from the start of the piece's chunk."""
        stored, size = b"", ITEM_DIGEST_BYTES
        if catalog is not None:
            pairs = catalog.digests(piece.start, piece.end)
        else:
            start = piece.start - len(self._chunk) // size
            stored = self.run(records.read_digests, start, piece.end)
            own = stored[len(self._chunk) :][: len(piece.digests)]
            offsets = range(0, 0 if piece.digests.startswith(own) else len(own), size)
            pairs = ((piece.start + at // size, own[at : at + size]) for at in offsets)
        for index, digest in pairs:
            if digest != piece.digest_at(index - piece.start):
                self._differs_at = index
                raise self._other_items(f"item {index} differs: {piece.items[index - piece.start]!r:.80}")
        self._check_count(piece.end, is_last=piece.is_last)
        return len(stored)

    def admit(self, piece: Piece, discard_from: Callable[[int], None] | None = None) -> None:
        """Check and record the next items, before any of them runs. `discard_from(index)` deletes results
        that are not in the store."""
        key = self.job.prefix + b"count"
        if not self.definition.has_keys:
            digests, start = self._chunk + piece.digests, piece.start - len(self._chunk) // ITEM_DIGEST_BYTES
            try:
                stored = (
                    0 if self.is_new else self._compare(piece, self.writer.catalog if self.writer else None)
                )
            except MapChangedError:
                if self._on_change != "restart":
                    raise
                stored = (self._differs_at - start) * ITEM_DIGEST_BYTES
                kept = b"" if self.writer else digests[stored - stored % CHUNK_BYTES : stored]
                self._count = None
                self.run(records.write, Delete(key))
                if self.writer:
                    self.writer.describe(self.definition, None)
                    (discard_from or self.writer.discard_from)(self._differs_at)
                self.run(records.discard_from, self._differs_at, kept)
            if not self.writer:
                self.run(records.write_digests, start, digests, stored)
            self._chunk = digests[len(digests) - len(digests) % CHUNK_BYTES :]
        if piece.is_last or (self._count is not None and piece.end > self._count):
            self._count = piece.end if piece.is_last else None
            self.run(records.write, Put(key, b"%d" % piece.end) if piece.is_last else Delete(key))
        if self.writer:
            self.writer.describe(self.definition, self._count)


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
