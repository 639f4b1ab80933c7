"""`etcray history export`: its options and its output. `etcray.sql.export` does the work."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

from etcray.cli.client_options import ClientOptions
from etcray.cli.history.sql import QueryOptions, ask
from etcray.cli.interrupts import interruptible
from etcray.errors import OptionsError
from etcray.sql import export_files
from etcray.sql.export import MASKED, Export, within
from etcray.sql.export_files import DATABASE, ExportDirectory
from etcray.support.job_paths import is_cached, is_object_url, local, persistent_path
from etcray.support.shell import shell_word
from etcray.support.terminal import say
from etcray_storage.files import urls
from etcray_storage.protocol.limits import HISTORY_RESULT_ROWS_MAX

ROWS_PER_FILE_MAX: Final = 1_000_000


def export(
    directory: str,
    first: int | None,
    last: int | None,
    rows_per_file: int,
    at: ClientOptions,
    *,
    show_secrets: bool,
) -> None:
    """Write revisions `first` (None: all that the directory lacks) to `last` (None: now), both included."""
    begin = 1 if first is None else first
    if begin < 1 or (last is not None and last < begin):
        raise OptionsError(f"--from must be at least 1 and --to at least --from, not {begin} and {last}")
    if not 1 <= rows_per_file <= ROWS_PER_FILE_MAX:
        raise OptionsError(f"--rows-per-file must be from 1 to {ROWS_PER_FILE_MAX}, not {rows_per_file}")
    if is_object_url(directory):
        target, opening = urls.without_options(directory), export_files.opened_url(directory)
    else:
        place = persistent_path(directory) if is_cached(local(directory)) else local(directory)
        target, opening = str(place), export_files.opened(place)
    database = _below(target, DATABASE)
    with interruptible(), at.client() as client, opening as opened:
        query_options = QueryOptions(
            stale=False,
            rows_max=HISTORY_RESULT_ROWS_MAX,
            timeout_seconds=client.timeout,
            show_secrets=show_secrets,
        )
        run = Export(
            opened,
            lambda sql, parameters: ask(client, sql, parameters, query_options),
            rows_per_file,
            show_secrets=show_secrets,
        )
        if first is None:
            begin = next((hole.first for hole in opened.holes(run.end)), run.end + 1)
        files, total = [], 0
        for path, rows in run.run(first, last):
            files.append(_below(target, path.name))
            total += rows
            print(f"{files[-1]}: {rows} rows", file=sys.stderr)
        contents = run.contents()
        opened.save_database(contents)
        for gap in within(contents.gaps, begin, run.end):
            lacking = f"{gap.first} to {gap.last}"
            say(f"Warning: the history lacks revisions {lacking}: the export is incomplete there", sys.stderr)
        if opened.state.has_masked_secrets:
            say(f"Warning: {MASKED.format('--show-secrets')}", sys.stderr)
        if files and first is not None:
            _warn_of_overlap(opened, target, files, first, run.end)
        files_told = "1 file" if len(files) == 1 else f"{len(files)} files"
        lines = [f"{total} rows of revisions {begin} to {run.end} in {files_told} in {target}"]
        if not files and first is None:
            lines = [f"no new rows: {target} is at revision {contents.position}"]
        if run.erased_values:
            lines.append(f"erased values removed from earlier files: {run.erased_values}")
        content = {
            "files": files,
            "rows": total,
            "from_revision": begin,
            "to_revision": run.end,
            "has_masked_secrets": opened.state.has_masked_secrets,
        }
        content |= {"database": database, "erased_values": run.erased_values}
        opened_as = f"./{database}" if database.startswith("-") else database
        at.answer(content, [*lines, f"open it with: duckdb {shell_word(opened_as)}"])


def _below(target: str, name: str) -> str:
    return urls.joined(target, name) if urls.scheme_of(target) else str(Path(target, name))


def _warn_of_overlap(
    directory: ExportDirectory, target: str, files: list[str], first: int, last: int
) -> None:
    written = {Path(file).name for file in files}
    overlapping = (file.path.name for file in directory.files if file.first <= last and first <= file.last)
    if earlier := [name for name in overlapping if name not in written]:
        more = f" and {len(earlier) - 1} more" if len(earlier) > 1 else ""
        say(
            f"Warning: this export overlaps {earlier[0]}{more}: the Parquet files in {target} now "
            "have duplicate rows. Leave out --from to continue an export",
            sys.stderr,
        )
