"""`etcray history export`: revisions as Parquet files.

The rows come through the gateway like those of any query, and the files are written on this machine. Each
file is complete before it gets its name, and a revision is never split over two files, so `--from` can resume
an interrupted export. Existing files are never replaced.
"""

from __future__ import annotations

import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as parquet

from etcray.cli import tables
from etcray.cli.client_options import At
from etcray.cli.interrupts import until_interrupted
from etcray.cli.sql import Asked, ask
from etcray.client import Client
from etcray.errors import CommandFailedError, OptionsError
from etcray.sql.frames import parquet_table
from etcray.support.terminal import say

ROWS_PER_FILE_MAX: Final = 1_000_000

_FILE_NAME: Final = re.compile(r"history-(\d{12,})-(\d{12,})\.parquet")

_BOUNDARY: Final = """SELECT max(mod_revision) FROM (
    SELECT mod_revision FROM history WHERE mod_revision BETWEEN ? AND ?
    ORDER BY mod_revision LIMIT ?)"""

_GAPS: Final = "FROM gaps WHERE first_revision <= ? AND last_revision >= ? ORDER BY first_revision"

_ROWS: Final = """SELECT key, value, mod_revision, sub_revision, create_revision, version, lease, op,
    committed_at, author
    FROM history WHERE mod_revision BETWEEN ? AND ? ORDER BY mod_revision, sub_revision"""


def export(directory: str, first: int, last: int | None, rows_per_file: int, at: At) -> None:
    """Write revisions `first` to `last` (None: now), both included."""
    if first < 1 or (last is not None and last < first):
        raise OptionsError(f"--from must be at least 1 and --to at least --from, not {first} and {last}")
    if not 1 <= rows_per_file <= ROWS_PER_FILE_MAX:
        raise OptionsError(f"--rows-per-file must be from 1 to {ROWS_PER_FILE_MAX}, not {rows_per_file}")
    target = Path(directory)
    try:
        target.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise CommandFailedError(f"cannot create {target}: {error.strerror}") from error
    with until_interrupted(), at.client() as client:
        files, rows, last = _export(client, target, first, last, rows_per_file)
        _warn_of_overlap(target, files, first, last)
        files_told = "1 file" if len(files) == 1 else f"{len(files)} files"
        at.answer(
            {"files": files, "rows": rows, "from_revision": first, "to_revision": last},
            [f"{rows} rows of revisions {first} to {last} in {files_told} in {target}"],
        )


def _export(
    client: Client, target: Path, first: int, last: int | None, rows_per_file: int
) -> tuple[list[str], int, int]:
    asked = Asked(stale=False, rows_max=2 * ROWS_PER_FILE_MAX, timeout_seconds=client.timeout)
    now = ask(client, "SELECT 1", [], asked).revision
    if last is not None and last > now:
        raise OptionsError(f"--to {last} is in the future: the store is at revision {now}")
    end = now if last is None else last
    files: list[str] = []
    total = 0
    begin = first
    while begin <= end:
        through = _boundary(client, begin, end, rows_per_file, asked)
        if through is None:
            break
        table = ask(client, _ROWS, [begin, through], asked).arrow()
        path = target / f"history-{begin:012}-{through:012}.parquet"
        _write_once(table, path)
        print(f"{path}: {table.num_rows} rows", file=sys.stderr)
        files.append(str(path))
        total += table.num_rows
        begin = through + 1
    # Last, because retention may drop revisions during the export. SQL's own warning leaves retention out.
    for gap_first, gap_last in ask(client, _GAPS, [end, first], asked).fetchall():
        lacking = f"{max(gap_first, first)} to {min(gap_last, end)}"
        say(f"Warning: the history lacks revisions {lacking}: the export is incomplete there", sys.stderr)
    return files, total, end


def _write_once(table: pa.Table, path: Path) -> None:
    """Repeating an export is harmless. A file with other rows may be the only copy of them, so it stays."""
    if not path.exists() and not path.is_symlink():
        tables.write(table, "parquet", str(path))
        return
    with suppress(OSError, pa.ArrowException):
        if parquet.read_table(path).equals(parquet_table(table)):
            return
    raise CommandFailedError(
        f"{path} exists with other content: move it away, or export to another directory"
    )


def _warn_of_overlap(target: Path, files: list[str], first: int, last: int) -> None:
    written = {Path(file).name for file in files}
    found = (_FILE_NAME.fullmatch(path.name) for path in sorted(target.iterdir()) if path.name not in written)
    earlier = [name[0] for name in found if name and int(name[1]) <= last and first <= int(name[2])]
    if earlier and files:
        more = f" and {len(earlier) - 1} more" if len(earlier) > 1 else ""
        say(
            f"Warning: this export overlaps {earlier[0]}{more}: {target} now has duplicate rows. "
            "Use --from to continue an export",
            sys.stderr,
        )


def _boundary(client: Client, begin: int, end: int, rows: int, asked: Asked) -> int | None:
    """The last revision of the next file, or None if there are no rows any more."""
    found: Any = ask(client, _BOUNDARY, [begin, end, rows], asked).fetchall()[0][0]
    return None if found is None else int(found)
