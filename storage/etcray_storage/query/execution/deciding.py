"""Decides what a statement runs on, and what its result warns of. Nothing here runs a query."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec
import pyarrow as pa

from etcray_storage.history import erasures, horizons, prefix_gaps
from etcray_storage.history.rows import Gap, merged
from etcray_storage.lineage import UnknownTime
from etcray_storage.query.checking.preparing import Prepared
from etcray_storage.query.execution import wording
from etcray_storage.query.execution.narrowing import Narrowed
from etcray_storage.query.execution.raft_log import macros
from etcray_storage.query.messages import Query, Run
from etcray_storage.query.syntax.key_ranges import ALL_KEYS, intersection, key_ranges
from etcray_storage.query.views.schema import LAST_TIME_MS, OF_REVISIONS, OF_STATES, OF_TIMES, Deletions
from etcray_storage.revisions.timeline import CLOCK_SKEW_MS


class Scope(NamedTuple):
    """What the instance of a statement gets."""

    run: Run
    """It has only the parts that the statement needs."""
    relations: Mapping[str, pa.Table]
    definitions: list[str]
    deletions: Deletions | None = None
    limited_first: int = 0
    """See `TableUse`."""


def with_horizons(run: Run, prepared: Prepared) -> Run:
    """The run as this statement sees it: what retention has dropped from any of the keys that it reads is a
    gap. Current keys need no dropped rows, so they count only if it reads no others. A statement that reads
    no keys at all, such as a query of `gaps` alone, is about all keys."""
    if not run.horizons:
        return run
    ranges = partial(key_ranges, prepared.tree, parameters=run.query.parameters)
    tables, asked = OF_REVISIONS | OF_STATES, None
    if not prepared.enums:  # a PIVOT has queries outside the tree
        asked = ranges(tables - {"kv", "leases"}) if run.position >= horizons.latest(run.horizons) else None
        asked = ranges(tables) if asked is None else asked
    keys = ALL_KEYS if asked is None else asked
    if run.query.readable is not None:
        keys = intersection(keys, run.query.readable)
    begins = max((gap.last + 1 for gap in run.unknown if gap.first <= 2), default=0)
    known = horizons.combined(max, run.horizons, horizons.everywhere(begins))
    if (readable := run.query.readable) is not None:  # the result names these prefixes
        known = tuple(
            one for one in known if intersection([(one.prefix, horizons.end_of(one.prefix))], readable)
        )
    if not (later := tuple(one for one in horizons.within(known, keys) if one.revision > begins)):
        return run
    gaps = merged([Gap(1, horizons.latest(later) - 1), *run.gaps])
    own = prefix_gaps.joined(prefix_gaps.before_horizons(known), prefix_gaps.of_all_keys(run.unknown))
    return msgspec.structs.replace(
        run, gaps=gaps, horizons=known, dropped=horizons.named(later, known), prefix_gaps=own, forgets=True
    )


def with_queues(run: Run, prepared: Prepared) -> Run:
    """DuckDB cannot turn a condition on the name of a queue into one on keys, which would skip rows."""
    if "attempts" not in prepared.tables or prepared.enums:
        return run
    keys = key_ranges(prepared.tree, {"attempts"}, run.query.parameters)
    return msgspec.structs.replace(run, queue_keys=keys)


def unknown_times(run: Run, prepared: Prepared, now_ms: int) -> list[UnknownTime]:
    """The times for which the statement cannot know the state."""
    if not prepared.tables & OF_TIMES:
        return []
    future = UnknownTime(now_ms + CLOCK_SKEW_MS, LAST_TIME_MS, wording.IN_THE_FUTURE)
    return [future, *run.timeline.unknown_times]


def needs_gap_times(query: Query, prepared: Prepared) -> bool:
    if "change_log" in prepared.tables or any(one.has_times for one in prepared.references):
        return True
    return query.readable is not None and bool(prepared.tables & OF_TIMES)


def scope_of(
    run: Run, relations: Mapping[str, pa.Table], prepared: Prepared, narrowed: Narrowed | None
) -> Scope:
    definitions = [erasures.view(run.erasures)] if "erasures" in prepared.tables else []
    definitions += prepared.definitions
    definitions += macros({name for name, _ in prepared.allowed.log_calls}, run.has_payloads)
    if narrowed is None:
        return Scope(run, relations, definitions)
    if narrowed.pairs is not None:
        relations = {**relations, "pairs": narrowed.pairs}
    run = with_parts(run, narrowed.parts)
    return Scope(run, relations, definitions, narrowed.deletions, narrowed.reference.first)


def with_parts(run: Run, parts: Sequence[str]) -> Run:
    """The run over only these of its parts. It is not narrowed again, so it needs no rows and times."""
    ranges = dict(zip(run.parts, run.part_ranges, strict=True))
    return msgspec.structs.replace(
        run, parts=list(parts), part_ranges=[ranges[path] for path in parts], part_rows=[], part_times=[]
    )


def warnings_of_cluster(run: Run, prepared: Prepared, *, reads_the_present: bool) -> Iterator[str]:
    """Those about missing revisions come from `completeness`."""
    if run.query.warning and reads_the_present:
        yield run.query.warning
    if "kv" in prepared.tables and any(run.position == gap.last for gap in run.imports):
        yield wording.BEING_COPIED
    if "requests" in prepared.allowed.names and not run.keeps_requests:
        yield wording.NO_AUDIT_LOG
    if "raft_events" in prepared.allowed.names and run.query.events_warning:
        yield run.query.events_warning
    if run.query.commands_warning:
        yield run.query.commands_warning
