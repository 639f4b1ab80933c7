"""Opens a job for a run: gathers the facts, decides, and acts."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from etcray.client import Client, Delete
from etcray.maps import deleting, records
from etcray.maps.errors import MapError, warn
from etcray.maps.folder import files
from etcray.maps.folder.files import Catalog
from etcray.maps.folder.writer import Writer
from etcray.maps.notes import tell
from etcray.maps.opening import deciding, gathering, moving, wording
from etcray.maps.opening.deciding import Begin, Refuse, Restart, Resume, Source
from etcray.maps.opening.facts import Facts
from etcray.maps.opening.gathering import Call, Found
from etcray.maps.opening.opened import OpenJob
from etcray.maps.records import FILES_FORMAT, FOLDER_FORMAT, OLDER_FILES_FORMAT, Definition
from etcray_storage.files import urls


def open_job(client: Client, call: Call, before_discarding: Callable[[], None]) -> OpenJob:
    """Raises MapError. A run that the decision or `before_discarding` refuses has changed nothing."""
    found = gathering.gather(client, call)
    match deciding.decide(found.facts):
        case Refuse(reason):
            raise wording.error_for(call.name, reason)
        case Begin():
            return _begin(client, call, found)
        case Restart(change):
            before_discarding()
            results = len(found.catalog) if found.catalog else found.facts.reported_results
            tell(call.name, wording.discarding(call.name, results, change))
            return _begin(client, call, found)
        case Resume() as decision:
            return _resume(client, call, found, decision)


def _begin(client: Client, call: Call, found: Found) -> OpenJob:
    opened = OpenJob(client, call.options, found.job, call.hashed.definition, found.writer)
    if found.writer is not None:
        found.writer.take_over(opened.definition, None, discards=True)
    _record(opened, found.facts.stored, discards=True)
    return opened


def _resume(client: Client, call: Call, found: Found, decision: Resume) -> OpenJob:
    facts, writer = found.facts, found.writer
    opened = OpenJob(
        client, call.options, found.job, decision.definition, writer, is_new=False, count=facts.count
    )
    if writer is not None:
        writer.take_over(opened.definition, opened.count, discards=False)
        match decision.source:
            case Source.IN_PLACE:
                _report_lost(opened, facts.reported_results - len(writer.catalog))
            case Source.OTHER_FOLDER:
                _copy_from_other_folder(opened, writer, found)
            case Source.OLDER_FORMAT:
                _move_from_older_format(opened, writer, facts)
    _record(opened, facts.stored, discards=decision.source is Source.FOLDER_ALONE)
    return opened


def _record(opened: OpenJob, before: Definition | None, *, discards: bool) -> None:
    """Store the definition, which stops the tasks of earlier runs. Then remove what it has replaced."""
    client, name, spared = opened.client, opened.job.name, [records.CURRENT_FOLDER]
    if opened.writer is None:
        spared.append(b"folders/" + opened.definition.id.encode())  # format 2 had files for large results
    else:
        opened.definition = replace(opened.definition, format=FILES_FORMAT, folder=opened.writer.folder)
    if before is not None and before.format >= FOLDER_FORMAT and before.folder != opened.definition.folder:
        opened.run(records.write, records.former_folder_put(opened.job, before.folder))
    opened.job = opened.run(records.define, opened.definition, discards=discards)
    deleting.remove_folders(client, name, spared)


def _copy_from_other_folder(opened: OpenJob, writer: Writer, found: Found) -> None:
    stored, source = found.facts.stored, Catalog([]) if writer.files else found.catalog
    assert stored is not None
    assert source is not None
    if writer.files and deciding.accepts_code_of(stored, found.facts):
        with suppress(MapError):  # an interrupted copy goes on, if its source is in reach
            source = files.catalog_in(stored.folder, stored.id)
    if copied := moving.from_other_folder(source, writer):
        warn(
            f"{copied:,} results of the job {opened.job.name!r} were copied to {urls.shown(writer.folder)}. "
            f"Their files in {urls.shown(stored.folder)} are no longer used"
        )
        writer.settle()
    _report_lost(opened, found.facts.reported_results - len(writer.catalog))


def _move_from_older_format(opened: OpenJob, writer: Writer, facts: Facts) -> None:
    """Only the move itself shows whether files of an older format are missing. It keeps its source then."""
    stored = facts.stored
    assert stored is not None
    older = replace(opened.definition, format=stored.format, folder=stored.folder)
    opened.job = opened.run(records.define, older, discards=False)  # first stop the tasks of earlier runs
    without_hash = moving.from_older_format(opened.client, opened.job, older, writer)
    writer.settle()
    lost = facts.reported_results - len(writer.catalog)
    may_be_out_of_reach = not writer.files or stored.format < OLDER_FILES_FORMAT
    if lost > 0 and may_be_out_of_reach and facts.on_change == "error":
        raise wording.error_for(opened.job.name, deciding.MissingFiles(stored.folder or writer.folder, lost))
    _report_lost(opened, max(lost, without_hash))


def _report_lost(opened: OpenJob, lost: int) -> None:
    if lost > 0:
        warn(f"the job {opened.job.name!r} has lost {lost:,} results, which will be computed again")
        # Without their keys, the older folders are not removed.
        opened.run(records.write, Delete(opened.job.prefix + b"folders/", prefix=True))
