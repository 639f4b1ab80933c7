"""Reads what the call, the store and the folder say about a job. Nothing is changed here."""

from __future__ import annotations

import secrets
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from etcray.client import Client, Range
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.maps import records
from etcray.maps.folder import files, folders
from etcray.maps.folder.files import Catalog
from etcray.maps.folder.writer import Writer
from etcray.maps.identity import imported
from etcray.maps.opening import admitting, hashing
from etcray.maps.opening.facts import Facts
from etcray.maps.opening.hashing import Hashed
from etcray.maps.opening.inputs import Inputs, Piece
from etcray.maps.options import Options
from etcray.maps.records import FILES_FORMAT, FOLDER_FORMAT, Definition, Job


@dataclass(frozen=True, slots=True)
class Call:
    name: str
    function: Any
    options: Options
    inputs: Inputs
    first: Piece
    hashed: Hashed
    folder: str

    @property
    def values(self) -> imported.Values | None:
        return self.hashed.values


@dataclass(frozen=True, slots=True)
class Found:
    """The facts, and what was opened to read them."""

    facts: Facts
    job: Job
    writer: Writer | None = None
    catalog: Catalog | None = None
    """The earlier results, if a folder is their record."""


def call_of(name: str, function: Any, inputs: Inputs, options: Options) -> Call:
    """Reads the first items, and hashes the code. Raises MapError."""
    folder = "" if options.storage is None else folders.folder_in(options.storage, name)
    first = inputs.read()
    if options.prune and not first.items:
        raise ValueError("prune=True without any item would delete all results: for that, call delete_map")
    named = function.func if isinstance(function, partial) else function
    definition = Definition(
        format=records.STORE_FORMAT,
        id=secrets.token_hex(8),
        nonce=secrets.token_hex(8),
        function=getattr(named, "__qualname__", type(named).__qualname__),
        codec=options.codec,
        has_keys=options.key is not None,
        version=None if options.version is None else str(options.version),
    )
    if options.version is None:
        hashed = hashing.hashed(definition, function, inputs.classes, assumed={})
    else:
        hashed = Hashed(definition)
    return Call(name, function, options, inputs, first, hashed, folder)


def gather(client: Client, call: Call) -> Found:
    """The store is read first. A file is written before it is reported, so none seems to be missing then."""
    found = _in_store(client, call)
    stored = found.facts.stored
    if stored is not None and stored.format > FILES_FORMAT:
        return found
    if found.facts.folder:
        found = _with_files(found)
    return replace(found, facts=_with_hashes(call, _compared(client, call, found)))


def _with_hashes(call: Call, facts: Facts) -> Facts:
    hashed = call.hashed
    if facts.earlier is not None and facts.on_change != "keep":
        hashed = hashing.beside(facts.earlier, hashed, call.function, call.inputs.classes)
    return replace(
        facts,
        wanted=hashed.definition,
        is_partial=hashed.is_partial,
        classes_have_singles=hashed.classes_have_singles,
        unclear=hashed.unclear,
    )


def _in_store(client: Client, call: Call) -> Found:
    context, prefix = client._objects, records.prefix_of(call.name)
    pages = run(client, steps.read(context, Range(prefix + b"job"), Range(prefix + b"count")))
    pair, count = (next(iter(page), None) for page in pages)
    stored, folder = records.decoded(pair, Definition), call.folder
    if stored is not None and stored.folder and not folder:
        folder = folders.folder_in(folders.storage_of(stored.folder), call.name)
    needs_count = folder or call.options.on_change == "restart"
    summary = run(client, records.summarize(context, call.name)) if needs_count else None
    facts = Facts(
        wanted=call.hashed.definition,
        on_change=call.options.on_change,
        folder=folder,
        items_read=call.first.end,
        has_more_items=not call.first.is_last,
        is_in_store=pair is not None,
        stored=stored,
        reported_results=summary.done if summary else 0,
        count=records.decoded(count, int),
    )
    return Found(facts, Job(call.name, pair.mod_revision if pair else 0))


def _with_files(found: Found) -> Found:
    facts, catalog = found.facts, None
    writer = Writer(facts.folder, found.job.name)
    if writer.catalog.files:
        catalog, head = writer.catalog, writer.catalog.files[0].head
        facts = replace(facts, in_folder=head.definition, count=head.count)
    elif facts.stored is not None and facts.stored.format >= FOLDER_FORMAT:
        catalog = files.catalog_in(facts.stored.folder, facts.stored.id)
        facts = replace(facts, has_files_elsewhere=bool(catalog.files))
    return Found(facts, found.job, writer, catalog)


def _compared(client: Client, call: Call, found: Found) -> Facts:
    """Adds how the first items differ from those of the earlier run. Items with keys may differ freely."""
    facts, earlier = found.facts, found.facts.earlier
    if earlier is None or earlier.has_keys or facts.wanted.has_keys:
        return facts
    if found.catalog is not None:
        return replace(facts, difference=admitting.difference_from_files(call.first, found.catalog))
    digests = run(client, records.read_digests(client._objects, found.job, 0, call.first.end))
    return replace(facts, difference=admitting.difference_from(call.first, digests))
