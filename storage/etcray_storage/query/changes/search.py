"""Computes the rows of `change_log`, newest first and one piece at a time.

A change is in a range of times if it may have been committed then. That includes late changes that arrived
afterwards, and those from a wrong clock.

A search can stop after any change, and a later one can resume there. Each counts only what it has passed.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.history.horizons import everywhere, horizons_of
from etcray_storage.history.merge import spans
from etcray_storage.history.rows import LOST_DELETION_SUB, Gap
from etcray_storage.kubernetes import MAGIC, object_json
from etcray_storage.kubernetes.digest import decode_identity, is_namespace
from etcray_storage.kubernetes.kinds import COMPACTION_KEY
from etcray_storage.kubernetes.managers import CONTROLLER_MANAGERS, repeating_manager
from etcray_storage.kubernetes.masking import is_secret
from etcray_storage.lineage import ALL_REVISIONS, NO_TIME_MS
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR, LATE_AUTHOR, OBSERVED_AUTHOR
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.own_keys import OWN_PREFIX, hides_own_keys
from etcray_storage.query.changes.field_changes import compare, masked_field
from etcray_storage.query.changes.filters import REJECTED, SHOWN, Filter, Filters, user_of
from etcray_storage.query.changes.pieces import (
    Piece,
    between,
    managers_of,
    mapped,
    pair_sizes,
    paired,
    pieces,
    rows_in,
)
from etcray_storage.query.changes.sources import Sources, numbers
from etcray_storage.query.engine import Failure, QueryFailedError
from etcray_storage.query.views.change_log import CATEGORIES, HIDDEN_NOTES, SHOWN_BY_DEFAULT, no_revision

BATCH_ROWS_MAX: Final = 1_024
BATCH_BYTES_MAX: Final = 16 * MIB
"""These limit the changes whose values are in memory at once."""
RESULT_BYTES_MAX: Final = 16 * MIB
"""No further change is shown once the rows have this size."""
STEP_SECONDS: Final = 2.0
"""A search that can be resumed stops at the first opportunity after this time."""

Row = dict[str, Any]

_UNDECIDED: Final = "undecided"
"""The verdict on a change whose manager only its values show."""
_UNREADABLE: Final = "dropped, redacted, erased or encrypted"
_TIME_SOURCES: Final = {OBSERVED_AUTHOR: "observed", LATE_AUTHOR: "late"}
_RESUME: Final = re.compile(r"(\d{1,19}):(\d{1,19}):((?:[0-9a-f]{2})*)")
"""The number of changes that were shown so far, and the revision and key before which to go on. The
console builds one to page through a large revision."""


class Request(msgspec.Struct, frozen=True):
    """The arguments of `change_log`, as its macro passes them."""

    after: int
    through: int
    since_ms: int
    until_ms: int
    prefix: bytes | None
    key: bytes | None
    namespaces: str | None
    kinds: str | None
    managers: str | None
    show: str | None
    newest: int | None
    whole: bool | None
    resume: str | None
    names: bool | None


class _Doubt(NamedTuple):
    """Revisions that are missing or have doubtful times, and the times between which they lie."""

    entry: str
    first: int
    last: int
    after_ms: int
    before_ms: int
    note: str


class _Owner(msgspec.Struct):
    uid: str = ""
    controller: bool = False


class _Metadata(msgspec.Struct, rename="camel"):
    uid: str | None = None
    owner_references: list[_Owner] = []


class _Object(msgspec.Struct):
    metadata: _Metadata


class Search:
    """One call of `change_log`. `gaps` come with their spans of time. Raises QueryFailedError."""

    def __init__(self, sources: Sources, gaps: Sequence[tuple[Gap, int, int]], request: Request) -> None:
        self._sources, self._request = sources, request
        self._filters = Filters(request.namespaces, request.kinds, request.managers)
        self._show = set(Filter(request.show).names)
        if unknown := self._show - {*CATEGORIES, "all"}:
            text = f"cannot show {min(unknown)}: use {', '.join(CATEGORIES)} or all"
            raise QueryFailedError(Failure.INVALID, text)
        self._show |= set(CATEGORIES) if "all" in self._show else set()
        self._show |= set() if request.key is None else {"events", "leases", "endpoints", "etcray"}
        self._show |= set() if hides_own_keys(request.prefix or b"") else {"etcray"}
        if not (resume := _RESUME.fullmatch(request.resume or f"0:{sources.run.position + 1}:")):
            raise QueryFailedError(Failure.INVALID, "resume takes '', or the note of the entry 'more'")
        self._count = int(resume[1])
        self._before = min(int(resume[2]), sources.run.position + 1), bytes.fromhex(resume[3])
        """Everything from this revision and key on has been passed."""
        begins = max((gap.last + 1 for gap, _, _ in gaps if gap.first <= 2), default=0)
        self._begins = sources.run.horizons if sources.run.dropped else everywhere(begins)
        self._doubts = list(filter(self._concerns, self._all_doubts(gaps)))
        self._hidden: Counter[str] = Counter()
        self._shown: list[Row] = []
        self._bytes = 0
        self._newest_earlier: int | None = None
        self._stops_at = 0.0
        self.has_masked = False
        """Whether a field of a Secret was masked."""

    def rows(self) -> list[Row]:
        """Return the rows of the result, in no particular order."""
        request, filters = self._request, self._filters
        if request.names:
            filters.learn(self._sources, everything=True)
            seen = filters.seen.items()
            return [{"entry": "name", "category": sort, "name": one} for sort, names in seen for one in names]
        if request.resume:
            filters.forget_plain_names()
        complaints = [*self._future_revisions(), *filters.complaints(filters.learn(self._sources))]
        rows: list[Row] = [{"entry": entry, "note": note} for entry, note in complaints if not request.resume]
        self._stops_at = time.monotonic() + STEP_SECONDS
        if not self._search():
            revision, key = self._before
            rows.append(
                {"entry": "more", "mod_revision": revision, "note": f"{self._count}:{revision}:{key.hex()}"}
            )
        return [*rows, *self._shown, *self._marks(), *self._counts()]

    def _future_revisions(self) -> Iterator[tuple[str, str]]:
        position = self._sources.run.position
        for revision in (self._request.after, self._request.through):
            if position < revision != ALL_REVISIONS:
                yield "unknown", no_revision(revision, position)

    def _search(self) -> bool:
        """Run the search, and return whether it has reached the beginning of the range."""
        request, (revision, key) = self._request, self._before
        last = min(request.through, revision if key else revision - 1)
        for number, piece in enumerate(pieces(self._sources, request.after + 1, last, self._may_be_in_time)):
            if (number and self._should_stop()) or not self._search_piece(piece):
                return False
            self._before = piece.first, b""
        return True

    def _should_stop(self) -> bool:
        is_due = self._bytes >= RESULT_BYTES_MAX or time.monotonic() >= self._stops_at
        return is_due and self._request.resume is not None

    def _room(self) -> int:
        """How many more changes may be shown."""
        is_full = self._bytes >= RESULT_BYTES_MAX and self._request.resume is None
        return 0 if is_full else max(0, (self._request.newest or SHOWN_BY_DEFAULT) - self._count)

    # --- times ------------------------------------------------------------------------------------

    def _all_doubts(self, gaps: Sequence[tuple[Gap, int, int]]) -> Iterator[_Doubt]:
        timeline = self._sources.run.timeline
        for gap, first_ms, end_ms in gaps:
            if gap.first <= 2:
                keys = self._sources.run.dropped
                begins = f"of {keys} is complete only from" if keys else "begins at"
                note = f"the history {begins} revision {gap.last + 1}: earlier changes are missing"
            else:
                note = f"revisions {gap.first} to {gap.last} are missing, except each key's last change"
            yield _Doubt("gap", gap.first, gap.last + 1, first_ms, end_ms, note)
        for late in timeline.late:
            yield _Doubt("late", *late, "the changes marked late have the time of their arrival at this copy")
        for one in timeline.suspects:
            for span in one.unknown_times:
                yield _Doubt("clock", one.first, one.last, span.after_ms, span.before_ms, one.reason)
        for span in timeline.restores:
            yield _Doubt("gap", 0, 0, span.after_ms, span.before_ms, span.reason)

    def _concerns(self, doubt: _Doubt) -> bool:
        request = self._request
        if not (doubt.after_ms < request.until_ms and doubt.before_ms >= request.since_ms):
            return False
        if not doubt.last:  # a restore lies between two times, and has no revisions
            return request.since_ms > -NO_TIME_MS or request.until_ms < NO_TIME_MS
        return doubt.last > request.after and doubt.first <= request.through

    def _may_be_in_time(self, source: int) -> bool:
        first, last = self._sources.ranges[source]
        if any(one.entry != "gap" and one.first <= last and first <= one.last for one in self._doubts):
            return True
        first_ms, last_ms = self._sources.times(source)
        return first_ms <= self._request.until_ms and last_ms >= self._request.since_ms

    def _in_time(self, rows: pa.Table) -> pa.ChunkedArray:
        since_ms, until_ms = self._request.since_ms, self._request.until_ms
        found = between(rows["time_ms"], since_ms, until_ms)
        is_late = compute.and_(
            compute.equal(rows["author"], LATE_AUTHOR), compute.greater_equal(rows["time_ms"], since_ms)
        )
        for late in (one for one in self._doubts if one.entry == "late"):
            found = compute.or_kleene(
                found, compute.and_(is_late, between(rows["main"], late.first, late.last))
            )
        for one in self._sources.run.timeline.suspects:
            if one.before_ms > since_ms and one.after_ms < until_ms:
                found = compute.or_kleene(found, between(rows["main"], one.first, one.last))
        return found

    def _marks(self) -> Iterator[Row]:
        """Yield a row for each gap, and one for each range of doubtful times that includes a shown change."""
        marks = {}
        for one in self._doubts:
            if one.entry == "gap":
                later = (row["mod_revision"] for row in self._shown if row["time_ms"] >= one.before_ms)
                place = one.first or min(later, default=None)
            else:
                own = (
                    row["mod_revision"] for row in self._shown if one.entry in ("clock", row["time_source"])
                )
                if (
                    place := min((main for main in own if one.first <= main <= one.last), default=None)
                ) is None:
                    continue
            span = {} if one.entry == "clock" else {"after_ms": one.after_ms, "before_ms": one.before_ms}
            marks[one.note, *span.values()] = {
                "entry": one.entry,
                "mod_revision": place,
                "note": one.note,
                **span,
            }
        yield from marks.values()

    # --- changes ----------------------------------------------------------------------------------

    def _counts(self) -> Iterator[Row]:
        for category, text in HIDDEN_NOTES.items():
            if count := self._hidden[category]:
                noun = "change" if count == 1 else "changes"
                note = f"{noun} {text.format(', '.join(sorted(self._filters.namesakes)))}"
                revision = self._newest_earlier if category == "earlier" else None
                yield {
                    "entry": "hidden",
                    "category": category,
                    "changes": count,
                    "note": note,
                    "mod_revision": revision,
                }

    def _search_piece(self, piece: Piece) -> bool:
        """Search one piece, and return whether the search reached its end."""
        request, (revision, key) = self._request, self._before
        rows = rows_in(self._sources, piece, request.prefix or b"", request.key, self._in_time)
        rows = rows.filter(compute.or_(compute.less(rows["main"], revision), compute.less(rows["key"], key)))
        if not len(rows):
            return True
        is_needed = compute.equal(self._verdicts(rows), SHOWN)
        if not self._room() and not self._filters.managers.names:  # plain keys are only counted
            is_needed = compute.and_(is_needed, rows["identity"].is_valid())
        changes = paired(self._sources, rows, compute.or_(is_needed, rows["tombstone"]))
        verdicts = self._verdicts(changes)
        if "status" not in self._show:
            is_status = compute.equal(changes["content"], changes["before_content"]).fill_null(False)
            verdicts = compute.if_else(
                compute.and_(is_status, compute.equal(verdicts, SHOWN)), "status", verdicts
            )
        verdicts = self._with_managers(changes, self._with_endpoints(changes, verdicts.combine_chunks()))
        changes = changes.append_column("verdict", verdicts).append_column("number", numbers(0, len(changes)))
        stopped = self._show_changes(changes.filter(compute.is_in(verdicts, pa.array([SHOWN, _UNDECIDED]))))
        for one in verdicts[:stopped].value_counts().to_pylist():
            self._hidden[one["values"]] += one["counts"]
        return stopped is None

    def _verdicts(self, rows: pa.Table) -> pa.ChunkedArray:
        found = self._filters.verdicts(rows, self._show)
        if "status" not in self._show and not (self._request.key or self._request.prefix):
            is_bookkeeping = compute.and_(
                compute.equal(rows["key"], COMPACTION_KEY), compute.equal(found, SHOWN)
            )
            found = compute.if_else(is_bookkeeping, "status", found)
        if "etcray" not in self._show:
            is_own = compute.and_(compute.starts_with(rows["key"], OWN_PREFIX), compute.equal(found, SHOWN))
            found = compute.if_else(is_own, "etcray", found)
        is_initial = compute.and_(
            compute.less(rows["main"], horizons_of(self._begins, rows["key"])),
            compute.not_equal(found, REJECTED),
        )
        if "initial" not in self._show:
            found = compute.if_else(is_initial, "initial", found)
        return compute.if_else(self._in_time(rows).fill_null(False), found, REJECTED)

    def _with_endpoints(self, changes: pa.Table, verdicts: pa.Array) -> pa.Array:
        """Hide the writes with which controllers copy the state of Pods to endpoints. A change that anybody
        else may have made stays."""
        if "endpoints" in self._show or self._filters.kinds.wanted:
            return verdicts
        is_endpoints = mapped(changes["identity"], _is_endpoints, pa.bool_())
        is_open = compute.and_(is_endpoints, compute.equal(verdicts, SHOWN)).combine_chunks()
        found = []
        for recorded, repeaters in managers_of(changes.filter(is_open)):
            writers = set(repeaters.values()) or {recorded or ""}
            found.append("endpoints" if writers <= CONTROLLER_MANAGERS else SHOWN)
        return compute.replace_with_mask(verdicts, is_open, pa.array(found, pa.string()))

    def _with_managers(self, changes: pa.Table, verdicts: pa.Array) -> pa.Array:
        """Apply the filter on managers, as far as the digests decide it."""
        accepts = self._filters.managers.accepts
        if not self._filters.managers.names:
            return verdicts

        def verdict(manager: str | None, repeaters: dict[int, str]) -> str:
            if any(accepts(one) != accepts(None) for one in repeaters.values()):
                return _UNDECIDED
            return SHOWN if accepts(manager) else REJECTED if manager else "no_manager"

        is_open = compute.equal(verdicts, SHOWN)
        by_user = mapped(_authors(changes), lambda author: verdict(user_of(author), {}), pa.string())
        is_object = compute.and_(is_open, changes["identity"].is_valid()).combine_chunks()
        by_manager = pa.array([verdict(*one) for one in managers_of(changes.filter(is_object))], pa.string())
        verdicts = compute.if_else(is_open, by_user, verdicts).combine_chunks()
        return compute.replace_with_mask(verdicts, is_object, by_manager)

    def _show_changes(self, changes: pa.Table) -> int | None:
        """Show changes up to the limit, and count the others. If this stops early, it returns how many rows
        of the piece it has handled."""
        while len(changes):
            room = self._room()
            if not room:
                undecided = compute.index(changes["verdict"], _UNDECIDED).as_py()
                if certain := len(changes) if undecided < 0 else undecided:
                    self._count_earlier(changes["main"][0].as_py(), certain)
                    changes = changes[certain:]
                    continue
            _, count = next(
                spans(pair_sizes(changes[:BATCH_ROWS_MAX]), room or BATCH_ROWS_MAX, BATCH_BYTES_MAX)
            )
            batch, changes = changes[:count], changes[count:]
            self._show_batch(batch)
            if len(changes) and self._should_stop():
                self._before = batch["main"][-1].as_py(), batch["key"][-1].as_py()
                return int(batch["number"][-1].as_py()) + 1
        return None

    def _count_earlier(self, revision: int, count: int) -> None:
        self._hidden["earlier"] += count
        self._newest_earlier = self._newest_earlier or revision

    def _show_batch(self, batch: pa.Table) -> None:
        changes, has_room = batch.append_column("user", _authors(batch)).to_pylist(), self._room() > 0
        values = self._sources.values(
            (one[f"{side}source"], one[f"{side}place"])
            for one in changes
            for side in ("", "before_")
            if one[f"{side}main"] is not None and (has_room or one["verdict"] == _UNDECIDED)
        )
        for change, (recorded, repeaters) in zip(changes, managers_of(batch), strict=True):
            self._sources.check()
            old, new = (_readable(change, side, values) for side in ("before_", ""))
            manager = recorded if change["identity"] else user_of(change["user"])
            if repeaters and old and new:
                manager = repeating_manager(old, new, repeaters)
            if not self._filters.managers.accepts(manager):
                self._hidden["no_manager"] += not self._filters.managers.accepts(None)
            elif not self._room():
                self._count_earlier(change["main"], 1)
            elif (details := self._details(change, old, new, self._is_masked(change, values))) is None:
                self._hidden["status"] += 1
            else:
                self._shown.append(_described(change, new or old) | details | {"manager": manager})
                self._bytes += len(msgspec.json.encode(self._shown[-1]))
                self._count += 1

    def _is_masked(self, change: Row, values: dict[tuple[int, int], bytes | None]) -> bool:
        """A change is masked if its old or its new value is a Secret."""
        stored = (values.get((change[f"{side}source"], change[f"{side}place"])) for side in ("before_", ""))
        return self._sources.run.query.masks_secrets and any(is_secret(change["key"], one) for one in stored)

    def _details(self, change: Row, old: bytes | None, new: bytes | None, is_masked: bool) -> Row | None:
        """Return the changed fields and the note, or None if only the status turns out to have changed. The
        digests cannot always tell: they also differ if the same content is encoded in another way."""
        is_object, whole = is_masked or change["identity"] is not None, bool(self._request.whole)
        is_update = not change["tombstone"] and change["version"] != 1
        notes, fields = [], []
        if not change["tombstone"] and new is None:
            notes.append(f"the value is {_UNREADABLE}")
        elif is_update and old is None:
            notes.append(
                f"the previous value is {_UNREADABLE if change['before_main'] else 'not in the history'}"
            )
        elif is_update or whole or not is_object:
            with_status = "status" in self._show
            found = compare(old, new, is_object=is_object, whole=whole, with_status=with_status)
            if is_update and found.is_status and not with_status:
                return None
            fields = list(map(masked_field, found.fields)) if is_masked else found.fields
            self.has_masked |= fields != found.fields
            if found.more:
                notes.append(f"{found.more} more fields")
            if is_update and not fields:
                plain = "the same value again" if old == new else "only the JSON formatting changed"
                notes.append("only bookkeeping changed" if is_object else plain)
        if (
            is_update
            and change["before_main"]
            and (missed := change["version"] - change["before_version"] - 1) > 0
        ):
            notes.append(f"compared across a gap; missing versions: {missed}")
        return {"fields": fields, "note": "; ".join(notes) or None}


def _is_endpoints(identity: bytes | None) -> bool:
    return identity is not None and decode_identity(identity).kind.full_name in ("Endpoints", "EndpointSlice")


def _authors(changes: pa.Table) -> pa.ChunkedArray:
    """A change that is compared across a gap has no single author."""
    has_gap = compute.greater(compute.subtract(changes["version"], changes["before_version"]), 1)
    return compute.if_else(has_gap.fill_null(False), "", changes["author"])


def _readable(change: Row, side: str, values: dict[tuple[int, int], bytes | None]) -> bytes | None:
    """Return the old or the new value of a change. A Kubernetes object is converted to JSON."""
    value = values.get((change[f"{side}source"], change[f"{side}place"]))
    if value is None or (change["tombstone"] and not side):
        return None
    if change["identity"] is None:
        return value
    if change[f"{side}content"] is None:
        return None
    return ((object_json(value) or "").encode() or None) if value.startswith(MAGIC) else value


def _described(change: Row, value: bytes | None) -> Row:
    action = "deleted" if change["tombstone"] else "created" if change["version"] == 1 else "changed"
    has_expired = (
        change["tombstone"] and change["author"] == EXPIRY_AUTHOR and change["sub"] != LOST_DELETION_SUB
    )
    row = {
        "entry": "change",
        "mod_revision": change["main"],
        "time_ms": change["time_ms"],
        "time_source": _TIME_SOURCES.get(change["author"], "commit"),
        "key": change["key"],
        "action": "expired" if has_expired else action,
    }
    if change["identity"] is None:
        return row
    kind, namespace, *_ = decode_identity(change["identity"])
    try:
        metadata = msgspec.json.decode(value or b"", type=_Object).metadata
    except (msgspec.DecodeError, ValueError, RecursionError):
        metadata = _Metadata()
    return row | {
        "kind": kind.name or None,
        "full_kind": kind.full_name if kind.name or kind.group else None,
        "namespace": None if is_namespace(kind) else namespace or None,
        "name": change["key"].rpartition(b"/")[2].decode(errors="replace"),
        "uid": metadata.uid,
        "owner_uid": next((one.uid for one in metadata.owner_references if one.controller), None),
    }
