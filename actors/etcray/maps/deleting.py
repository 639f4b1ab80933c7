"""Deletes a job, and warns of results that a later run could still find."""

from __future__ import annotations

import os
from collections.abc import Sequence

from etcray.client import Client, Delete, Range
from etcray.client.core import steps
from etcray.client.core.steps import when
from etcray.client.generated.object_base import run
from etcray.client.values import prefix_end
from etcray.maps import records, space
from etcray.maps.errors import MapError
from etcray.maps.folder import folders
from etcray.maps.records import Definition
from etcray_storage.files import urls


def delete(
    client: Client, name: str, compact: bool, storage: str | os.PathLike[str] | None = None
) -> list[str]:
    """With `storage`, no results are deleted but those in that folder. Returns warnings. Raises MapError."""
    context, prefix = client._objects, records.prefix_of(name)
    wanted = Range(prefix + b"job"), Range(prefix + records.FORMER_FOLDERS, prefix=True)
    job, former = run(client, steps.read(context, *wanted))
    stored = records.decoded(next(iter(job), None), Definition)
    summary = run(client, records.summarize(context, name))
    has_results, warnings = summary is not None and summary.done > 0, []
    advice = "Pass storage= to delete a job by its folder"
    if storage is not None:
        folder = folders.folder_in(storage, name)
        folders.check_storage(folder)
        folders.remove_all(folder)
        if stored is not None and has_results and (place := _place_of_results(stored, folder)):
            return [f"the job {name!r} still has results in {place}. To delete those, leave out storage="]
    elif stored is None:
        warnings.append(f"the store has no job {name!r}, but a folder may have its results. {advice}")
    elif has_results and stored.folder and not may_have_results(stored.folder):
        warnings.append(
            f"the files of the job {name!r} are no longer in {urls.shown(stored.folder)}. {advice}"
        )
    _delete_from_store(client, name)
    if compact:
        space.compact(client, name)
    left = [urls.shown(pair.text) for pair in former if may_have_results(pair.text)]
    return warnings + [f"earlier results of the job {name!r} are still in {one}. {advice}" for one in left]


def _place_of_results(stored: Definition, deleted: str) -> str:
    """Where the job has its results, if that is outside the storage of the `deleted` folder."""
    if not stored.folder:
        return "the store"
    is_elsewhere = folders.storage_of(stored.folder) != folders.storage_of(deleted)
    return urls.shown(stored.folder) if is_elsewhere and may_have_results(stored.folder) else ""


def may_have_results(folder: str) -> bool:
    try:
        return any(name.endswith(".parquet") for name in folders.listing(folder))
    except MapError:
        return True


def _delete_from_store(client: Client, name: str) -> None:
    """Needs no put, so it works when the store is full. The folders' keys go last: if this is interrupted,
    the next call still finds their files."""
    prefix = records.prefix_of(name)
    parts = (prefix + b"a", prefix + b"folders/"), (prefix_end(prefix + b"folders/"), prefix_end(prefix))
    run(client, steps.commit(client._objects, when().then(*(Delete(*p) for p in parts))))
    remove_folders(client, name, ())


def remove_folders(client: Client, name: str, spared: Sequence[bytes]) -> None:
    """Remove the job's folders, except those whose keys, relative to the job's, begin with one of
    `spared`."""
    prefix = records.prefix_of(name)
    (found,) = run(client, steps.read(client._objects, Range(prefix + b"folders/", prefix=True)))
    for pair in found:
        if not pair.key[len(prefix) :].startswith(tuple(spared)):
            try:
                folders.remove_all(pair.text)
            except MapError as error:
                raise MapError(
                    f"{error}. Try again, or delete the key {pair.key_text} to leave the files"
                ) from None
            run(client, steps.commit(client._objects, when().then(Delete(pair.key))))
