"""Brings an export directory up to date, through queries that run with the user's permissions.

1. The directory's lineage, permissions and newest rows are compared with the history's, so that no other
   cluster's revisions are appended to the files, and none of its erasures is applied to them.
2. Values that were erased since the last export are removed from the files, and so are the receipts that 0.3
   exported.
3. The missing revisions are fetched. A revision is never split over two files.
4. The database with the views is built anew.

Every step can be interrupted and repeated. An export keeps revisions that the history's retention has dropped
since, so it cannot simply be fetched again.
"""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

import msgspec
import pyarrow as pa
from pyarrow import compute, parquet

from etcray.errors import CommandFailedError, OptionsError
from etcray.sql.export_files import ExportDirectory, other_content
from etcray_storage.history import times
from etcray_storage.history.imports import Mark, imported
from etcray_storage.history.prefix_gaps import PrefixGaps, joined, of_all_keys
from etcray_storage.history.rows import LOST_DELETION_SUB, Gap, merged
from etcray_storage.lineage import BEHIND_SOURCE, IMPORT_MARKER, Lineage, UnknownTime
from etcray_storage.protocol.limits import MIB
from etcray_storage.query.result_types import (
    LINEAGE,
    PERMISSIONS,
    PREFIX_GAPS,
    SECRETS_MASKED,
    WARNING,
    timeline_in,
)
from etcray_storage.query.views import exported
from etcray_storage.query.views.schema import EXPORT_COLUMNS, LAST_TIME_MS
from etcray_storage.revisions.timeline import Timeline, timeline_of

ROWS_PER_FILE: Final = 500_000
BYTES_PER_FILE: Final = 32 * MIB
"""The target size of a file's keys and values, before compression. It is low enough that decoded Kubernetes
objects fit in a result too."""
KEYS_PER_QUERY: Final = 100_000
ROW_BYTES: Final = 128
"""The approximate size of a row in a result, excluding its key and value."""
FEW_REVISIONS: Final = 10_000
"""Measuring this many revisions costs less than a query for where their first file ends."""

MASKED: Final = "this export lacks the values of Kubernetes Secrets: to get them, make a new one with {}"

_BETWEEN: Final = "mod_revision BETWEEN ? AND ?"
_ROWS: Final = (
    f"SELECT {EXPORT_COLUMNS} FROM history WHERE {_BETWEEN} ORDER BY mod_revision, sub_revision, key"
)
_ROWS_OF_KEYS: Final = f"SELECT {EXPORT_COLUMNS} FROM history WHERE {_BETWEEN} AND key >= ? AND key < ?"
_KEY_BOUNDS: Final = f"""SELECT min(key), max(key) FROM (
        SELECT key, sum(sum(octet_length(key) + coalesce(octet_length(value), 0) + {ROW_BYTES}))
            OVER (ORDER BY key) // ? AS piece
        FROM history WHERE {_BETWEEN} GROUP BY key)
    GROUP BY piece ORDER BY piece"""
_BOUNDARY: Final = f"""SELECT max(mod_revision)
    FROM (SELECT mod_revision FROM history WHERE {_BETWEEN} ORDER BY mod_revision LIMIT ?)"""
_SIZES: Final = f"""SELECT mod_revision, sum(octet_length(key) + coalesce(octet_length(value), 0))::BIGINT,
        count(*)
    FROM history WHERE {_BETWEEN} GROUP BY mod_revision ORDER BY mod_revision"""
_FINGERPRINT: Final = f"""SELECT count(*), sum(mod_revision), sum(epoch_ms(committed_at)),
    sum(octet_length(key)) FROM {{}} WHERE {_BETWEEN} AND NOT {exported.IS_RECEIPT}"""
_RECEIPTS: Final = f"SELECT filename, list(DISTINCT key) FROM rows WHERE {exported.IS_RECEIPT} GROUP BY ALL"
_KEPT: Final = """SELECT key, mod_revision, committed_at FROM history WHERE mod_revision <= ? AND op = 'put'
    ORDER BY mod_revision DESC LIMIT 100"""
_IN_COMMON: Final = "SELECT key FROM rows SEMI JOIN kept USING (key, mod_revision, committed_at) LIMIT 1"
_NEXT: Final = """SELECT min(mod_revision), epoch_ms(arg_min(committed_at, mod_revision)) FROM history
    WHERE mod_revision > ?"""
_FINAL: Final = f"SELECT *, {{}} FROM ({_NEXT})"
_LAST_TIME: Final = """SELECT epoch_ms(arg_max(committed_at, mod_revision)) FROM history
    WHERE mod_revision <= ?"""
_BASE_TIME: Final = """SELECT coalesce(arg_min(committed_at, mod_revision), now()) FROM history
    WHERE mod_revision >= ?"""
_MARKS: Final = """SELECT create_revision, max(mod_revision) FROM rows WHERE key = ?
    GROUP BY create_revision, CASE WHEN op = 'delete' THEN mod_revision END"""
_NEWEST: Final = """SELECT $1::BIGINT AS id, key, max(mod_revision) AS mod_revision FROM history
    WHERE key >= $2 AND (key < $3 OR $3 = ''::BLOB) AND mod_revision <= $4 GROUP BY key"""
_LOST: Final = f"""SELECT key, ''::BLOB AS value, $1::BIGINT AS mod_revision,
        {LOST_DELETION_SUB} AS sub_revision, 0 AS create_revision, 0 AS version, 0 AS lease, 'delete' AS op,
        $2 AS committed_at, '' AS author
    FROM rows ANTI JOIN known USING (key) WHERE mod_revision < $1
    GROUP BY key HAVING arg_max(op, mod_revision) = 'put' ORDER BY key"""


class Answer(Protocol):
    """The part of `SqlResult` that an export uses."""

    @property
    def revision(self) -> int: ...

    def arrow(self) -> pa.Table: ...


class _Source(NamedTuple):
    """The lineage and permissions, which must be the same in all results for one directory."""

    lineage: Lineage
    permissions: str


Ask = Callable[[str, list[Any]], Answer]


class Export:
    """One run of an export. Its methods raise what `ask` and the directory's methods raise."""

    def __init__(
        self,
        directory: ExportDirectory,
        ask: Ask,
        rows_per_file: int = ROWS_PER_FILE,
        *,
        show_secrets: bool = False,
    ) -> None:
        """`show_secrets` says whether `ask` asks for the values of Kubernetes Secrets."""
        if show_secrets and directory.state.has_masked_secrets:
            raise other_content(directory.path, " (its Kubernetes Secrets are masked)")
        if not show_secrets and directory.state.shows_secrets and directory.files:
            raise CommandFailedError(
                f"{directory.path} was exported with the values of Kubernetes Secrets: give --show-secrets "
                "(in Python, show_secrets=True) to update it, or export to another directory"
            )
        self._show_secrets = show_secrets
        self._directory = directory
        self._query = ask
        self._rows_per_file = rows_per_file
        clock = ask("SELECT epoch_ms(now())", [])
        self._source = _source_of(clock)
        self._begun_ms: int = clock.arrow()[0][0].as_py()
        answer = self._ask(_ROWS, [0, 0])
        self._now = answer.revision
        self._no_rows = answer.arrow()
        self._is_behind = BEHIND_SOURCE.encode() in (self._no_rows.schema.metadata or {}).get(WARNING, b"")
        self.end = self._now
        """The last revision that was asked for."""
        self.erased_values = 0
        self._large: set[int] = set()
        """Revisions that may not fit into one result."""
        self._final: pa.Table | None = None
        """What `_ask_final` gave after the last file was written."""

    def run(self, first: int | None, last: int | None) -> Iterator[tuple[Path, int]]:
        """Export these revisions; without `first`, all that the directory lacks. Yields each new file with
        its number of rows. Raises OptionsError."""
        if last is not None and last > self._now:
            raise OptionsError(f"--to {last} is in the future: the store is at revision {self._now}")
        self.end = last or self._now
        self._final = None
        tables = self._ask(f"SELECT {_packed('gaps', 'erasures')}", []).arrow()
        gaps = _gaps_in(tables)
        self._claim(gaps)
        self._remove_receipts()
        self._erase(tables)
        if first is None:
            yield from self._upgrade(gaps)
        for hole in self._directory.holes(self.end) if first is None else [Gap(first, self.end)]:
            yield from self._fetch(*hole, gaps)
        self._final = self._ask_final()
        self._erase(self._final)

    def _gaps(self) -> tuple[list[Gap], PrefixGaps]:
        """The history's current gaps, and those of each prefix if they differ."""
        table = self._ask("FROM gaps ORDER BY first_revision", []).arrow()
        own = (table.schema.metadata or {}).get(PREFIX_GAPS, b"[]")
        return [Gap(*row) for row in _tuples(table)], msgspec.json.decode(own, type=PrefixGaps)

    def contents(self) -> exported.Contents:
        final = self._ask_final() if self._final is None else self._final
        chain, gaps, position = self._directory.chain(), _gaps_in(final), self._position()
        holes = self._directory.holes(position)
        left_out = [hole for hole in holes if self._lacks_rows(hole, gaps)]
        own = [gap for hole in holes if hole not in left_out for gap in within(gaps, *hole)]
        for file in (file for file in chain if not file.prefix_gaps):
            own += within(gaps, file.first, file.last) if file.gaps is None else file.gaps
        if chain:  # an earlier etcray did not record imports as gaps
            marks = exported.query([file.path for file in chain], _MARKS, [IMPORT_MARKER])
            own += imported(map(Mark._make, _tuples(marks)))
        by_prefix = [file.prefix_gaps for file in chain if file.prefix_gaps]
        sides = {name: _unpacked(final, name) for name in exported.SIDE_TABLES}
        names = [file.path.name for file in chain]
        timeline = self._timeline([file.path for file in chain])
        return exported.Contents(
            self._directory.path,
            names,
            position,
            merged([*own, *(gap for file in chain for gap in file.gaps or ())]),
            left_out,
            self._no_rows,
            sides,
            [*timeline.unknown_times, self._end(position, timeline, final)],
            suspects=timeline.suspects,
            ancestors=self._source.lineage.ancestors,
            prefix_gaps=joined(of_all_keys([*own, *left_out]), *by_prefix),
        )

    def _position(self) -> int:
        return max([self.end, *(file.last for file in self._directory.chain())])

    def _ask_final(self) -> pa.Table:
        """One row: the revision and time of the change after the export, the gaps, and the side tables."""
        return self._ask(_FINAL.format(_packed("gaps", *exported.SIDE_TABLES)), [self._position()]).arrow()

    def _rows(self, sql: str, *parameters: Any) -> list[tuple[Any, ...]]:
        return _tuples(self._ask(sql, list(parameters)).arrow())

    def _lacks_rows(self, hole: Gap, gaps: Sequence[Gap]) -> bool:
        """Whether an export of these revisions would add something."""
        return self._base_in(*hole, gaps) is not None or self._rows(_BOUNDARY, *hole, 1) != [(None,)]

    def _ask(self, sql: str, parameters: list[Any]) -> Answer:
        answer = self._query(sql, parameters)
        if _source_of(answer) != self._source:
            raise CommandFailedError(
                "the cluster or your permissions changed during the export: run it again"
            )
        return answer

    def _timeline(self, paths: Sequence[Path]) -> Timeline:
        """Build the timeline from the files, because they may have revisions that the history has dropped."""
        stretches = []
        for path in paths:
            revisions, stamps = parquet.read_table(path, columns=["mod_revision", "committed_at"]).columns
            in_ms = stamps.cast(pa.timestamp("ms", "UTC"), safe=False).cast(pa.int64())
            stretches += times.stretches_in(pa.table([revisions, in_ms], names=times.COLUMNS))
        return timeline_of(stretches, self._begun_ms, self._source.lineage.ancestors)

    def _end(self, position: int, timeline: Timeline, final: pa.Table) -> UnknownTime:
        """The export is complete until the next change after `position`, or else until this run began. If the
        cluster is behind the source that it follows, and there is no next change, the export is complete only
        until its last change. It ends before a suspect time of either change."""
        ((revision, next_ms),) = _tuples(final.select([0, 1])) if position < self._now else [(None, None)]
        known_ms = self._begun_ms if next_ms is None else next_ms - 1
        if self._is_behind and next_ms is None:
            known_ms = self._rows(_LAST_TIME, position)[0][0] or 0
        whole = timeline_in(final.schema.metadata)
        suspects = (
            timeline.suspect_of(position),
            whole.suspect_of(position),
            whole.suspect_of(revision or 0),
        )
        known_ms = max(0, min((one.after_ms for one in suspects if one), default=known_ms))
        when = datetime.fromtimestamp(known_ms / 1000, UTC).isoformat(" ", "milliseconds")
        reason = f"this export ends at {when}. Export again, or ask for 'infinity' to get its newest state"
        return UnknownTime(known_ms, LAST_TIME_MS, reason)

    # --- lineage ----------------------------------------------------------------------------------

    def _claim(self, gaps: Sequence[Gap]) -> None:
        """Refuse a directory that holds another history's export. Record this history's lineage and
        permissions, and whether Secrets are shown, before any of its rows is written."""
        directory, (lineage, permissions) = self._directory, self._source
        state = directory.state
        if directory.files:
            known = state.lineage
            if why := self._why_foreign(known) or self._why_different(gaps, is_known=known is not None):
                raise other_content(directory.path, f" ({why})")
        if (state.lineage, state.permissions) != self._source or state.shows_secrets != self._show_secrets:
            state.lineage, state.permissions, state.shows_secrets = lineage, permissions, self._show_secrets
            directory.save_state()

    def _why_foreign(self, known: Lineage | None) -> str:
        if known is None:
            return ""
        shared = known.shared_with(self._source.lineage)
        if not shared:
            return f"it is of another cluster, {known.cluster_id}"
        if shared < max(file.last for file in self._directory.files):
            return f"it is from before a restore: its revisions after {shared} are not this cluster's"
        is_same = self._directory.state.permissions == self._source.permissions
        return "" if is_same else "it was made with other permissions"

    def _why_different(self, gaps: Sequence[Gap], *, is_known: bool) -> str:
        """Why the directory's rows do not match this history; empty if they do. Compares the newest range of
        revisions that is complete in both. This also detects a data directory that was replaced by an older
        copy, which has the same cluster ID."""
        chain = self._directory.chain()
        last, paths = chain[-1].last, [file.path for file in chain]
        unknown = [*gaps, *self._directory.holes(last), *(gap for file in chain for gap in file.gaps or ())]
        first = max([1, *(gap.last + 2 for gap in unknown if gap.first <= last)])
        own = _tuples(exported.query(paths, _FINGERPRINT.format("rows"), [first, last]))
        if last > self._now or own != self._rows(_FINGERPRINT.format("history"), first, last):
            return "it is of another cluster, from before a restore, or was made with other permissions"
        if is_known or own[0][0]:
            return ""
        kept = self._ask(_KEPT, [last]).arrow()
        if exported.query(paths, _IN_COMMON, (), kept=kept).num_rows:
            return ""
        return "it does not name its cluster, and has no change in common with this history"

    # --- new revisions ----------------------------------------------------------------------------

    def _remove_receipts(self) -> None:
        paths = [file.path for file in self._directory.files]
        for name, keys in _tuples(exported.query(paths, _RECEIPTS, ())) if paths else ():
            rows = parquet.read_table(name)
            self._directory.write(Path(name), rows.filter(~compute.field("key").isin(keys)))

    def _upgrade(self, gaps: Sequence[Gap]) -> Iterator[tuple[Path, int]]:
        """Rewrite the files of an earlier etcray release, which lack some columns. A file is replaced only if
        the history still has all of its revisions."""
        for file in self._directory.chain():
            if file.gaps is None and not within(gaps, file.first - 1, file.last):
                pages = [self._read(*page) for page in self._pages(file.first, file.last)]
                rows = pa.concat_tables([self._no_rows, *pages])
                yield self._directory.add(file.first, file.last, rows, []), rows.num_rows

    def _fetch(self, first: int, last: int, gaps: Sequence[Gap]) -> Iterator[tuple[Path, int]]:
        """`gaps` may be out of date: each page is checked against the current ones."""
        start, base = first, self._base_in(first, last, gaps)
        pages = self._pages(first, last)
        if base is not None:  # one file has to end there, even if the history has no rows for it
            *before, (begin, _) = [*self._pages(first, base)] or [(first, base)]
            pages = itertools.chain(before, [(begin, base)], self._pages(base + 1, last))
        for begin, through in pages:
            rows = self._read(begin, through)
            gaps, by_prefix = self._gaps()  # after the rows, because retention may drop revisions at any time
            if self._base_in(begin, last, gaps) not in (None, base):
                yield from self._fetch(begin, last, gaps)
                return
            if through == base:
                rows = pa.concat_tables([rows, self._lost_deletions(base, rows)])
            # The deletions that a prefix has lost are recorded at `base`, so its gap reaches there.
            own = [
                (prefix, within(gaps if base and self._base_in(start, last, some) else some, begin, through))
                for prefix, some in by_prefix
            ]
            missing = within(gaps, begin, through)
            yield self._directory.add(begin, through, rows, missing, own if missing else ()), rows.num_rows
            first = through + 1
        if base is None and self._base_in(first, last, gaps) is not None:  # the last rows are before it
            yield from self._fetch(first, last, gaps)

    def _read(self, first: int, last: int) -> pa.Table:
        """The rows of one page. A page with a large revision is read in ranges of keys."""
        if not any(first <= revision <= last for revision in self._large):
            return self._changes(_ROWS, [first, last])
        pieces = [
            self._changes(_ROWS_OF_KEYS, [first, last, start, end + b"\0"])
            for start, end in self._rows(_KEY_BOUNDS, BYTES_PER_FILE, first, last)
        ]
        order = [(name, "ascending") for name in ("mod_revision", "sub_revision", "key")]
        return pa.concat_tables([self._no_rows, *pieces]).sort_by(order)

    def _changes(self, sql: str, parameters: list[Any]) -> pa.Table:
        """Rows for a file. The directory records that it has masked values before any of them is written."""
        rows, state = self._ask(sql, parameters).arrow(), self._directory.state
        if SECRETS_MASKED.encode() in rows.schema.metadata[WARNING] and not state.has_masked_secrets:
            state.has_masked_secrets = True
            self._directory.save_state()
        return rows

    def _pages(self, first: int, last: int) -> Iterator[tuple[int, int]]:
        """Consecutive ranges of revisions, up to the last one with a row, each small enough for a file."""
        while first <= last and (sizes := self._sizes(first, last)):
            total, end = 0, sizes[-1][0]
            for revision, size, count in sizes:
                if size + count * ROW_BYTES > BYTES_PER_FILE:
                    self._large.add(revision)
                if total and total + size > BYTES_PER_FILE:
                    yield first, revision - 1
                    first, total = revision, 0
                total += size
            yield first, end
            first = end + 1

    def _sizes(self, first: int, last: int) -> list[tuple[Any, ...]]:
        """Each revision with its bytes and rows, up to the one that completes a file's number of rows."""
        if last - first >= min(FEW_REVISIONS, self._rows_per_file):
            ((end,),) = self._rows(_BOUNDARY, first, last, self._rows_per_file)
            return self._rows(_SIZES, first, end) if end else []
        sizes = self._rows(_SIZES, first, last)
        totals = list(itertools.accumulate(count for _, _, count in sizes))
        return sizes[: bisect.bisect_left(totals, self._rows_per_file) + 1]

    def _base_in(self, first: int, last: int, gaps: Sequence[Gap]) -> int | None:
        """The first revision after a gap that began within the export, if it is in this range. The history no
        longer knows which of the export's keys were deleted in that gap."""
        if not any(file.first < first for file in self._directory.files):
            return None
        return next((gap.last + 1 for gap in gaps if gap.first < first <= gap.last + 1 <= last), None)

    def _lost_deletions(self, base: int, rows: pa.Table) -> pa.Table:
        """Deletion rows at the base revision for the exported keys that no longer exist there."""
        known = [rows.select(["key"])]
        sql = f"SELECT key FROM kv_at(?) WHERE key >= ? ORDER BY key LIMIT {KEYS_PER_QUERY}"
        start = b""
        while (keys := self._ask(sql, [base, start]).arrow()).num_rows:
            known.append(keys)
            start = keys["key"][-1].as_py() + b"\0"
        ((time,),) = self._rows(_BASE_TIME, base)
        paths = [file.path for file in self._directory.chain()]
        lost = exported.query(paths, _LOST, [base, time], known=pa.concat_tables(known))
        columns = [
            lost[field.name].cast(field.type)
            if field.name in lost.column_names
            else pa.nulls(len(lost), field.type)
            for field in rows.schema
        ]
        return pa.table(columns, schema=rows.schema)

    # --- erased values ----------------------------------------------------------------------------

    def _erase(self, tables: pa.Table) -> None:
        directory, gaps, erasures = self._directory, _gaps_in(tables), _unpacked(tables, "erasures")
        applied = set(directory.state.erasures)
        new = erasures.filter(
            pa.array([one not in applied for one in erasures["id"].to_pylist()], pa.bool_())
        )
        if not new.num_rows:
            return
        unsure = set()
        if directory.files:
            newest = max(new["revision"].to_pylist())
            holes = [hole for hole in directory.holes(newest) if self._lacks_rows(hole, gaps)]
            # An erasure spares current values, and the files may lack the change that replaced one.
            later = [self._ask(_NEWEST, [0, b"", b"", 0]).arrow()]
            for one in new.to_pylist():
                if one["kind"] == "erase" and holes and holes[0].first <= one["revision"]:
                    unsure.add(one["id"])
                    given = [one[name] for name in ("id", "key", "range_end", "revision")]
                    later.append(self._ask(_NEWEST, given).arrow())
            paths = [file.path for file in directory.files]
            self._remove_values(exported.erased_rows(paths, new, pa.concat_tables(later)))
        directory.state.erasures = [one for one in erasures["id"].to_pylist() if one not in unsure]
        directory.save_state()

    def _remove_values(self, erased: pa.Table) -> None:
        for name in erased["filename"].unique().to_pylist():
            gone = set(_tuples(erased.filter(compute.field("filename") == name).drop_columns("filename")))
            rows = parquet.read_table(name)
            mask = pa.array([row in gone for row in _tuples(rows.select(["key", "mod_revision"]))])
            for place, field in enumerate(rows.schema):
                if field.name in ("value", "decoded"):
                    rows = rows.set_column(place, field, compute.if_else(mask, None, rows[place]))
            self._directory.write(Path(name), rows)
            self.erased_values += len(gone)


def within(gaps: Sequence[Gap], first: int, last: int) -> list[Gap]:
    """The gaps, clipped to this range."""
    return [
        Gap(max(gap.first, first), min(gap.last, last))
        for gap in gaps
        if gap.first <= last and first <= gap.last
    ]


def _packed(*names: str) -> str:
    """A select list with each of these tables as one value. A query costs more than such a table's rows."""
    return ", ".join(f"(SELECT list(entry) FROM {name} AS entry) AS {name}" for name in names)


def _unpacked(tables: pa.Table, name: str) -> pa.Table:
    """A table from the result of `_packed`."""
    rows = pa.RecordBatch.from_struct_array(tables[name].combine_chunks().flatten())
    return pa.Table.from_batches([rows])


def _gaps_in(tables: pa.Table) -> list[Gap]:
    return sorted(map(Gap._make, _tuples(_unpacked(tables, "gaps"))))


def _source_of(answer: Answer) -> _Source:
    metadata = answer.arrow().schema.metadata or {}
    lineage = msgspec.json.decode(metadata[LINEAGE], type=Lineage)
    return _Source(lineage, metadata.get(PERMISSIONS, b"").decode())


def _tuples(table: pa.Table) -> list[tuple[Any, ...]]:
    return list(zip(*(column.to_pylist() for column in table.columns), strict=True))
