# etcray: pure
"""The tables that users see, as views and macros over the store's rows. Their names are a contract.

Every column but `key_text` is computed by the query, and only if it is selected. A condition on the key or
its text reaches the Parquet files through views, groups and windows, because each is grouped or partitioned
by both.

`kv` and its relatives first find each key's newest revision, and then fetch those rows by a join; DuckDB
passes the smallest and largest key of the first step to the scan of the second. `arg_max` of every column
would take as long, and hold all values in memory. `value_lookup` keeps large values out of all joins.

Creating all views takes longer than most queries, so only those are created that a query names.

`store.known_revision` checks a requested revision: it returns it, or raises an error that begins with
`RETENTION_MARK`, by which the sandbox recognizes it.

All of it is plain SQL, and also runs in a stock DuckDB on an export. The exception is the decoding of
Kubernetes objects: here it calls `PYTHON_FUNCTIONS`, and an export stores its result in the column `decoded`.

`store.rows` leaves out receipts, so no table has them. `store.all_rows` has them, for two uses. Times are
looked up there, because a revision may consist of receipts alone. And rows are fetched there by keys that
`store.rows` has given: DuckDB would take filtered rows for the smaller side of a join, and hold their values.

A view with values passes them through `masked_columns` if the query may meet Secrets that it has not asked
for. An export has no `value` for a masked Secret, but its masked JSON in `decoded`.

For a user who may not read every key, `store.rows` has only the permitted rows (`readable`). Revisions, gaps,
compactions and members are the same for all users.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence, Set
from enum import Enum
from functools import partial
from typing import Final, NamedTuple

from etcray_storage.history.parts import KEY_TEXT, quoted_list
from etcray_storage.history.prefix_gaps import PrefixGaps, of_all_keys
from etcray_storage.history.rows import HIDDEN, LOST_DELETION_SUB, ROWS_SCHEMA, Gap
from etcray_storage.kubernetes import MAGIC, identity_json, object_json
from etcray_storage.lineage import DROPPED_VALUE, Ancestor, UnknownTime
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR, LATE_AUTHOR, OBSERVED_AUTHOR
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.own_keys import is_receipt_sql
from etcray_storage.query.syntax.key_ranges import ALL_QUEUES
from etcray_storage.query.syntax.sql_tokens import literal
from etcray_storage.query.views import attempt_view, change_log, json_paths, lock_view, prefix_macros
from etcray_storage.query.views.kubernetes_view import kubernetes_history, objects
from etcray_storage.query.views.masked_columns import Masking, masked, unmasked
from etcray_storage.query.views.value_lookup import WithValues, joined
from etcray_storage.revisions.timeline import Suspect, Timeline

RETENTION_MARK: Final = "etcray history: "
WITHHELD_MARK: Final = "etcray values: "
"""Begins the error for a value that `Query.withheld` hides."""

LAST_TIME_MS: Final = 253_370_764_800_000
"""The year 9999. It and all later times, such as 'infinity', stand for the newest revision."""

TABLES: Final = {
    "history": "every retained revision of every key",
    "history_with_previous": "history, with each key's previous value",
    "kv": "current keys and values",
    "lifetimes": "each period in which a key existed, from creation to its deletion",
    "locks": "each request for a lock or a permit, with its holder, wait, duration and outcome",
    "attempts": "each attempt at an item of a queue, with its start, end, outcome and error",
    "kubernetes_history": "every change of every Kubernetes object, decoded, with its field manager",
    "leases": "current leases",
    "members": "current cluster members",
    "raft_events": "each member's campaigns, votes, changes of role, truncations and snapshots",
    "compactions": "compactions that the history has observed",
    "requests": "audit log of client requests (`etcray up --audit`); requires the role root",
    "erasures": "erasures of past values, and redacted prefixes",
    "gaps": "revision ranges that are missing from the history",
}
"""Views, with what SHOW TABLES says about them."""

TABLE_FUNCTIONS: Final = {
    "kv_at(revision)": "all keys at a revision",
    "kv_as_of(timestamp)": "all keys at a time; a timestamp without a zone is in the client's time zone",
    "changes(from_revision, to_revision)": "keys whose state differs between two revisions or times",
    "change_log(since, until)": (
        "changes in time order with their changed fields, and gaps; what `etcray log --since` shows"
    ),
    "json_changes(old_json, new_json)": "the paths at which two JSON documents differ, with both values",
    "history_of(key)": "every revision of one key, given as text or blob",
    "prefixes(depth)": "keys, bytes and writes per prefix, to a depth of '/'-separated parts",
    "raft_commands(member, first_index, last_index)": (
        "the commands in a member's Raft log, with their revisions; requires the role root"
    ),
    "raft_log(member, first_index, last_index)": (
        "a member's Raft log; the indexes are optional; requires the role root"
    ),
}

SCALAR_FUNCTIONS: Final = {
    "changed_paths(old_json, new_json)": (
        "the list of paths at which two JSON documents differ; NULL if either is NULL"
    ),
    "expires_at(lease)": "when an entry with a TTL expires, from its column `lease`; NULL for other keys",
    "revision_at(timestamp)": "the revision whose state `kv_as_of` shows for a time",
}

NAMES: Final = frozenset({*TABLES, *(name.partition("(")[0] for name in TABLE_FUNCTIONS | SCALAR_FUNCTIONS)})

CORRELATED_CHANGES: Final = "store.correlated_changes"
"""Among the names for `statements`, this asks for the form of `changes` that suits a correlated subquery."""

ROOT_ONLY: Final = frozenset({"requests", "raft_commands", "raft_log"})
NOT_EXPORTED: Final = frozenset({"change_log", "raft_events"})
"""An export lacks `change_log`, which compares values in Python, and `raft_events`, which members keep."""

OF_REVISIONS: Final = frozenset(
    {"history", "history_with_previous", "history_of", "prefixes", "lifetimes", "kubernetes_history"}
    | {"locks", "attempts"}
)
"""Tables that a gap makes incomplete. States are complete outside a gap, and refused inside."""

OF_STATES: Final = frozenset({"kv", "kv_at", "kv_as_of", "changes", "leases", "revision_at", "change_log"})
"""The other tables that read the history's rows. `change_log` shows its gaps as rows."""

WITH_TIMES: Final = (OF_REVISIONS - {"prefixes"}) | {"kv", "kv_at", "kv_as_of"}
"""The tables that have `TIME_COLUMNS`, without saying in their rows which times are in doubt."""

OF_TIMES: Final = frozenset({"kv_as_of", "changes", "revision_at"})
"""Functions that take a time, and so need `GapTime`."""

TIME_COLUMNS: Final = frozenset(
    {"committed_at", "created_at", "deleted_at", "duration"}
    | {"requested_at", "acquired_at", "started_at", "ended_at", "wait"}
)
"""The columns that come from the times of revisions."""

_WITHOUT_VALUES: Final = frozenset({"change_log", "revision_at", "lifetimes", "locks", "attempts", "leases"})
"""No join or sort of these has values."""
_OF_VALUES: Final = re.compile(r"(previous_|old_|new_)?value(_text|_json)?")

OF_MEMBERS: Final = frozenset({"leases", "members"})
"""Tables without a history: they are fetched from a member when a query begins."""

PYTHON_FUNCTIONS: Final[dict[str, tuple[Callable[..., str | None], Sequence[str]]]] = {
    "decode_kubernetes": (object_json, ("BLOB", "BIGINT")),
    "identify_kubernetes": (identity_json, ("BLOB",)),
}
"""What the statements call, with the types of the parameters. Users' SQL cannot call them."""

_NEEDS: Final = {
    "leases": {"kv"},
    "kubernetes_history": {"changed_paths", "store.differences", "store.identity"},
    "changed_paths": {"store.differences"},
    "json_changes": {"store.differences"},
}

_END_MARK: Final = " (etcray)"
_FAIL: Final = f"CREATE MACRO store.fail(reason) AS (reason || '{_END_MARK}')::BIGINT"
"""The cast fails, and its error quotes the reason. `error()` counts as a side effect, so a correlated
subquery would compute a whole state again for each outer row."""
_FAIL_IN_EXPORT: Final = "CREATE MACRO store.fail(reason) AS error(reason)"
"""The user of an export sees DuckDB's own message, which must not speak of a cast."""

_NO_TIMELINE: Final = Timeline()
_IS_PROTOBUF: Final = f"value[:{len(MAGIC)}] = unhex('{MAGIC.hex()}')"
_IS_DECODED: Final = f"({_IS_PROTOBUF} OR value IS NULL)"
"""The rows whose JSON an export stores: protobufs, and masked Secrets."""
_EXPIRY_AUTHOR: Final = f"decode(unhex('{EXPIRY_AUTHOR.encode().hex()}'))"
_OBSERVED_AUTHOR: Final = f"decode(unhex('{OBSERVED_AUTHOR.encode().hex()}'))"
_LATE_AUTHOR: Final = f"decode(unhex('{LATE_AUTHOR.encode().hex()}'))"
_IS_OWN: Final = f"author NOT IN ({_OBSERVED_AUTHOR}, {_LATE_AUTHOR})"
_USER: Final = f"CASE WHEN author = {_EXPIRY_AUTHOR} THEN '' WHEN {_IS_OWN} THEN author END"
_IS_ON_TIME: Final = f"author IS DISTINCT FROM {_LATE_AUTHOR}"
_LEASE_EXPIRED: Final = f"""CASE WHEN tombstone AND sub IS DISTINCT FROM {LOST_DELETION_SUB} AND {_IS_OWN}
    THEN author = {_EXPIRY_AUTHOR} END"""
_TIME_SOURCE: Final = f"""CASE author WHEN {_OBSERVED_AUTHOR} THEN 'observed' WHEN {_LATE_AUTHOR} THEN 'late'
    ELSE 'commit' END AS time_source"""

LATE_TIME: Final = UnknownTime(0, 0, "the copy was behind its source before the next change arrived")
"""The warning for a time at which a copy was behind its source. Only its text is used: the time spans are
computed from the rows."""

_PAIR_COLUMNS: Final = f"""key, value, key_text, try(decode(value)) AS value_text,
    store.value_json(value, main, decoded) AS value_json, main AS mod_revision, sub AS sub_revision,
    create_revision, version, lease{{op}}, make_timestamptz(time_ms * 1000) AS committed_at,
    {_USER} AS author"""
_STATE_COLUMNS: Final = f"{_PAIR_COLUMNS.format(op='')}, {_TIME_SOURCE}"
_STATE_TYPES: Final = (
    "BLOB BLOB VARCHAR VARCHAR JSON BIGINT INTEGER BIGINT BIGINT BIGINT TIMESTAMPTZ VARCHAR VARCHAR"
)
_CHANGE_COLUMNS: Final = _PAIR_COLUMNS.format(op=", CASE WHEN tombstone THEN 'delete' ELSE 'put' END AS op")
_HISTORY_COLUMNS: Final = f"{_CHANGE_COLUMNS}, {_LEASE_EXPIRED} AS lease_expired, {_TIME_SOURCE}"

EXPORT_COLUMNS: Final = f"""key, value, mod_revision, sub_revision, create_revision, version, lease, op,
    committed_at, author, lease_expired, time_source,
    CASE WHEN {_IS_DECODED} THEN value_json::VARCHAR END AS decoded"""
"""What to select from `history` for an export, so that `statements` can define all tables over it."""


class Deletions(Enum):
    """The deletions to which a statement limits itself. Each value is a condition on `store.rows`."""

    ALL = "tombstone"
    EXPIRED = f"tombstone AND author = {_EXPIRY_AUTHOR}"


class GapTime(NamedTuple):
    """The time span of a gap in milliseconds, for a user who cannot see the rows around it."""

    gap: Gap
    first_ms: int
    end_ms: int


def may_use_times(sql: str) -> bool:
    """Whether a statement needs the history's timeline."""
    lowered = sql.lower()
    return any(name in lowered for name in (*OF_TIMES, *TIME_COLUMNS, "change_log"))


def reads_only_raft_events(sql: str) -> bool:
    """Whether a statement names `raft_events` and, even in its strings and comments, no other table."""
    return NAMES.intersection(re.findall(r"\w+", sql.lower())) == {"raft_events"}


def may_read_values(tables: Set[str], columns: Set[str]) -> bool:
    """Whether a statement with these names of tables and columns may read values. `*` is any column."""
    if not tables & (OF_REVISIONS | OF_STATES) - _WITHOUT_VALUES:
        return False
    return "kubernetes_history" in tables or "*" in columns or any(map(_OF_VALUES.fullmatch, columns))


def _text(column: str) -> str:
    return f"try(decode({column}))"


def _json_macro(name: str, parameters: str, of_protobuf: str) -> str:
    """NULL for what is not JSON. A file from Windows may begin with a byte-order mark. UTF-16 is recognized
    by it, and decoded by the JSON parser, from a string that consists of escapes."""
    escape = r"CASE hex(value[:2]) WHEN 'FFFE' THEN '\\u\2\1' WHEN 'FEFF' THEN '\\u\1\2' END"
    escapes = f"regexp_replace(hex(value[3:]), '(..)(..)|..', {escape}, 'g')"
    utf_16 = f"""try_cast('"' || {escapes} || '"' AS JSON)->>'$'"""
    is_decoded = _IS_DECODED if of_protobuf == "decoded" else _IS_PROTOBUF
    return f"""CREATE MACRO store.{name}({parameters}) AS try_cast(CASE WHEN {is_decoded} THEN {of_protobuf}
        ELSE coalesce(ltrim(try(decode(value)), chr(65279)), {utf_16}) END AS JSON)"""


def statements(
    names: Set[str],
    parts: Sequence[str],
    position: int,
    gaps: Sequence[Gap],
    gap_times: Sequence[GapTime] | None = None,
    request_files: Sequence[str] = (),
    exported: str = "",
    unknown_times: Sequence[UnknownTime] = (),
    has_pairs: bool = False,
    withheld: str = "",
    timeline: Timeline = _NO_TIMELINE,
    with_values: WithValues = joined,
    deletions: Deletions | None = None,
    ancestors: Sequence[Ancestor] = (),
    readable: Sequence[tuple[bytes, bytes]] | None = None,
    prefix_gaps: PrefixGaps = (),
    queue_keys: Sequence[tuple[bytes, bytes]] | None = None,
    masks_secrets: bool = False,
) -> list[str]:
    """The statements that create the tables with these names, in order, over these part files and the
    relations `store.tail`, `store.lease_rows`, `store.member_rows`, `store.compaction_rows` and
    `store.request_rows`. Unknown names are ignored.

    `gap_times` is given for a user who may not read all rows: then `store.sealed` replaces the files.
    `exported` is a FROM clause with `EXPORT_COLUMNS`: it replaces files and tail, and needs no Python.
    A state in one of the `unknown_times` raises an error with its text. With `has_pairs`,
    `history_with_previous` and `kubernetes_history` have only the changes that the relation `store.pairs`
    lists. With `deletions`, `history_with_previous` and `lifetimes` may lack the rows that are not about such
    a deletion. See `narrowing` for both. The revisions that the restores of `ancestors` skipped have no
    state. `readable` are the key ranges of a user who may not read all rows. `prefix_gaps` are given
    if only some keys have all of the `gaps`. `attempts` has only the queues with `queue_keys`,
    if these are given."""
    identity = "decoded" if exported else "identify_kubernetes(value)"
    pairs = _LISTED_PAIRS if has_pairs else _pairs(deletions=deletions)
    with_both = partial(with_values, value="main", before_value="before_main")
    masking = masked if masks_secrets else unmasked
    made = {
        "history": "CREATE VIEW history AS " + masking(f"SELECT {_HISTORY_COLUMNS} FROM store.rows"),
        "history_with_previous": "CREATE VIEW history_with_previous AS "
        + masking(f"SELECT {_PREVIOUS_COLUMNS} FROM {with_both(pairs)}", old="previous_"),
        **_states(position, with_values, masking),
        "revision_at": f"""CREATE MACRO revision_at("timestamp")
            AS {_revision_at('"timestamp"::TIMESTAMPTZ')}""",
        "changes": _changes(with_values, masking, CORRELATED_CHANGES in names),
        "change_log": change_log.MACRO,
        "expires_at": _EXPIRES_AT,
        "history_of": _history_of(with_values, masking),
        "prefixes": _PREFIXES,
        "lifetimes": f"CREATE VIEW lifetimes AS {_LIFETIMES.format(rows=_rows_of_keys_with(deletions))}",
        "store.differences": json_paths.DIFFERENCES,
        "changed_paths": json_paths.CHANGED_PATHS,
        "json_changes": json_paths.JSON_CHANGES,
        "store.identity": _json_macro("identity_json", "value, decoded", identity),
        **_SIDES,
        "gaps": _gaps(gaps),
        "requests": _requests(request_files),
    }
    if "kubernetes_history" in names:
        of_objects = _pairs_of_objects(with_values, has_pairs)
        made["kubernetes_history"] = kubernetes_history(
            f"SELECT {_PREVIOUS_COLUMNS}, kind, namespace FROM {with_both(of_objects)}", masks_secrets
        )
    wanted = set(names).union(*(_NEEDS.get(name, ()) for name in names))
    chosen = [statement for name, statement in made.items() if name in wanted]
    chosen += _of_recipes(names, prefix_gaps or of_all_keys(gaps), ancestors, readable, queue_keys)
    if any("store.value_json" in statement for statement in chosen):
        decoded = "decoded" if exported else "decode_kubernetes(value, main)"
        chosen.insert(0, _json_macro("value_json", "value, main, decoded", decoded))
    rows = _exported_rows(exported) if exported else _rows(parts) if gap_times is None else _READABLE_ROWS
    if withheld:  # the optimizer drops the column, and so the error, if the query does not need it
        rows = rows.replace(_SHOWN["value"], f"error({literal(WITHHELD_MARK + withheld)})::BLOB AS value")
    known = _revisions(position, gaps, gap_times, unknown_times, ancestors, is_export=bool(exported))
    checks = [_FAIL_IN_EXPORT if exported else _FAIL, *known]
    needs_checks = any("store.known_" in statement for statement in chosen)
    views = _row_views(rows, has_receipts=not exported)
    return [*views, _dated(timeline.suspects), *(checks if needs_checks else ()), *chosen]


def _row_views(rows: str, *, has_receipts: bool) -> list[str]:
    shown = f"NOT {is_receipt_sql('key_text')}" if has_receipts else "true"
    return [
        f"CREATE VIEW store.all_rows AS {rows}",
        f"CREATE VIEW store.rows AS FROM store.all_rows WHERE {shown}",
    ]


def _of_recipes(
    names: Set[str],
    gaps: PrefixGaps,
    ancestors: Sequence[Ancestor],
    readable: Sequence[tuple[bytes, bytes]] | None,
    queue_keys: Sequence[tuple[bytes, bytes]] | None,
) -> list[str]:
    """The views that interpret the keys of clients' protocols."""
    views = []
    if "locks" in names:
        views += lock_view.statements(_LIFETIMES.format(rows=lock_view.ROWS_BELOW), _USER)
    if "attempts" in names:
        views.append(attempt_view.statement([ALL_QUEUES] if queue_keys is None else queue_keys, _IS_ON_TIME))
    return [*prefix_macros.statements(gaps, ancestors, readable), *views] if views else []


def refusal_in(message: str) -> str:
    """The reason why a revision was refused, from an error message that has RETENTION_MARK."""
    return message.partition(RETENTION_MARK)[2].partition(_END_MARK)[0]


def _gaps(gaps: Sequence[Gap]) -> str:
    rows = ", ".join(f"({gap.first}::BIGINT, {gap.last}::BIGINT)" for gap in gaps) or "(NULL, NULL)"
    return f"""CREATE VIEW gaps AS SELECT first_revision::BIGINT AS first_revision,
        last_revision::BIGINT AS last_revision
        FROM (VALUES {rows}) AS gap(first_revision, last_revision) WHERE first_revision IS NOT NULL"""


def _requests(files: Sequence[str]) -> str:
    source = "store.request_rows"
    if files:
        sealed = f"read_parquet({quoted_list(list(files))}, hive_partitioning = false)"
        source = f"(FROM {sealed} UNION ALL FROM store.request_rows)"
    return f"""CREATE VIEW requests AS SELECT make_timestamptz(time_us) AS answered_at, gateway, user_name,
        address, method, key, {KEY_TEXT}, range_end, received_bytes, sent_bytes, microseconds, code,
        code NOT IN ('OK', 'CANCELED') AS is_refused FROM {source}"""


def _rows(parts: Sequence[str]) -> str:
    tail = f"SELECT {_STORED_COLUMNS}, {KEY_TEXT}, {_NOT_DECODED} FROM store.tail"
    if not parts:
        return tail
    files = f"read_parquet({quoted_list(list(parts))}, hive_partitioning = false)"
    sealed = f"SELECT {_STORED_COLUMNS}, key_text, {_NOT_DECODED} FROM {files}"
    return f"{sealed} UNION ALL {tail}"


def _exported_rows(source: str) -> str:
    return f"""SELECT mod_revision AS main, sub_revision AS sub, key, value,
        create_revision, version, lease, op = 'delete' AS tombstone, epoch_ms(committed_at) AS time_ms,
        CASE WHEN lease_expired THEN {_EXPIRY_AUTHOR} WHEN time_source = 'observed' THEN {_OBSERVED_AUTHOR}
            WHEN time_source = 'late' THEN {_LATE_AUTHOR} ELSE author END AS author, {KEY_TEXT},
        decoded::VARCHAR AS decoded FROM {source}"""


_LAST_TIME: Final = f"make_timestamptz({LAST_TIME_MS * 1000})"
_NOT_DECODED: Final = "NULL::VARCHAR AS decoded"
_SHOWN: Final = {name: name for name in ROWS_SCHEMA.names} | {
    "value": f"nullif(value, unhex('{DROPPED_VALUE.hex()}')) AS value"
}
_STORED_COLUMNS: Final = ", ".join(_SHOWN.values())
_READABLE_COLUMNS: Final = ", ".join((_SHOWN | {HIDDEN: f"NULL::INTEGER AS {HIDDEN}"}).values())
_READABLE_ROWS: Final = f"""SELECT {_READABLE_COLUMNS}, key_text, {_NOT_DECODED} FROM store.sealed
    UNION ALL SELECT {_READABLE_COLUMNS}, {KEY_TEXT}, {_NOT_DECODED} FROM store.tail"""


def _dated(suspects: Sequence[Suspect]) -> str:
    """A macro for the time of a row as lookups use it, which never decreases: see `timeline`."""
    cases = "".join(f"WHEN r BETWEEN {one.first} AND {one.last} THEN {one.before_ms} " for one in suspects)
    return f"CREATE MACRO store.dated(r, ms) AS {f'CASE {cases} ELSE ms END' if cases else 'ms'}"


def _revisions(
    position: int,
    gaps: Sequence[Gap],
    gap_times: Sequence[GapTime] | None,
    unknown_times: Sequence[UnknownTime],
    ancestors: Sequence[Ancestor],
    *,
    is_export: bool,
) -> list[str]:
    """Macros that return a revision whose state is known, or raise."""
    lost = "".join(
        f"WHEN r BETWEEN {gap.first} AND {gap.last} THEN store.fail({_refusal(gap)})\n" for gap in gaps
    )
    if is_export:
        lost_times = _lost_in_export(gaps, position)
    elif gap_times is None:
        lost_times = "".join(
            f"WHEN r BETWEEN {gap.first - 1} AND {gap.last} THEN store.fail({_refusal(gap)})\n"
            for gap in gaps
        )
    else:  # the newest revision that this user sees may be older than the gap
        lost_times = "".join(
            f"WHEN ms >= {first} AND ms < {end} THEN store.fail({_refusal(gap, str(gap.first))})\n"
            for gap, first, end in gap_times
        )
    unknown = "".join(
        f"WHEN ms > {span.after_ms} AND ms < {span.before_ms} THEN store.fail({literal(span.text)})\n"
        for span in unknown_times
    )
    if unknown_times:
        following = "(SELECT arg_min(author, main) FROM store.all_rows WHERE store.dated(main, time_ms) > ms)"
        unknown += f"WHEN {following} = {_LATE_AUTHOR} THEN store.fail({literal(LATE_TIME.text)})"
    skipped = resumed = ""
    for one in (one for one in ancestors if one.bump > 1):
        within = f"WHEN r > {one.revision} AND r < {one.revision + one.bump}"
        refusal = f"'{RETENTION_MARK}the state at revision ' || r || ' is not known: {one.why_skipped}'"
        skipped += f"{within} THEN store.fail({refusal})\n"
        # A restore records the deletion of keys without a value there, and a time can lead to that row.
        resumed += f"{within} THEN {one.revision + one.bump}\n"
    future = f"'{RETENTION_MARK}revision ' || r || ' is in the future: the newest is {position}'"
    below = f"'{RETENTION_MARK}there is no revision ' || r || ': the first one is 1'"
    return [
        f"""CREATE MACRO store.known_revision(r) AS CASE
            WHEN r > {position} THEN store.fail({future})
            WHEN r < 1 THEN store.fail({below})
            {lost} {skipped} ELSE r END""",
        f"""CREATE MACRO store.known_time_revision(r, ms) AS CASE WHEN ms IS NULL THEN NULL
            {lost_times} {unknown} {resumed} ELSE r END""",
    ]


def _lost_in_export(gaps: Sequence[Gap], position: int) -> str:
    """An export may lack the rows of the revisions next to a gap, and so their times. It refuses all times
    between its rows around the gap. Only 'infinity' is certain to be after the last gap."""
    cases = []
    if gaps and (last := max(gap.last for gap in gaps)) < position:
        cases.append(f"WHEN r <= {last} AND ms >= {LAST_TIME_MS} THEN {position}")
    for gap in gaps:
        before = f"(SELECT coalesce(max(main), 0) FROM store.all_rows WHERE main < {gap.first})"
        refusal = _refusal(gap, f"greatest(r, {gap.first - 1})")
        cases.append(f"WHEN r BETWEEN {before} AND {gap.last} THEN store.fail({refusal})")
    return "\n".join(cases)


def _refusal(gap: Gap, revision: str = "r") -> str:
    return (
        f"'{RETENTION_MARK}the state at revision ' || {revision} || ' is not kept: revisions {gap.first} to "
        f"{gap.last} are missing from the history, use {gap.last + 1} or later'"
    )


def _newest(at: str, with_values: WithValues) -> str:
    """Each key's row at a revision, if it was there."""
    rows = f"""(SELECT key, key_text, max(main) AS main FROM store.rows WHERE main <= {at}
        GROUP BY key, key_text HAVING NOT arg_max(tombstone, main))
        JOIN (SELECT * EXCLUDE (key_text) FROM store.all_rows) USING (key, main)"""
    return with_values(rows, value="main")


def _revision_at(moment: str) -> str:
    time_ms = f"epoch_ms(CASE WHEN {moment} IS NOT NULL THEN least({moment}, {_LAST_TIME}) END)"
    newest = (
        f"(SELECT coalesce(max(main), 1) FROM store.all_rows WHERE store.dated(main, time_ms) <= {time_ms})"
    )
    return f"store.known_time_revision({newest}, {time_ms})"


def _revision_of(parameter: str) -> str:
    """A number is a revision, also as text; anything else is a time."""
    number = f"try_cast({parameter}::VARCHAR AS BIGINT)"
    is_time = f"{parameter} IS NOT NULL AND {number} IS NULL"
    moment = f"CASE WHEN {is_time} THEN {parameter}::VARCHAR END::TIMESTAMPTZ"
    return f"CASE WHEN {is_time} THEN {_revision_at(moment)} ELSE store.known_revision({number}) END"


def _checking(types: str, *revisions: str) -> str:
    """A last branch for a query with these column types. It has no rows, and raises if a revision is unknown.

    The query itself checks a revision only when it compares a row with it, and a filter may leave no row. No
    filter is moved below an aggregate, so none can skip this branch."""
    columns = ", ".join(f"any_value(NULL::{one})" for one in types.split())
    return f"""UNION ALL SELECT {columns} FROM (SELECT least({", ".join(revisions)}) AS checked_revision)
        WHERE checked_revision < 1 GROUP BY checked_revision"""


def _states(position: int, with_values: WithValues, masking: Masking) -> dict[str, str]:
    def keys(at: str) -> str:
        return masking(f"SELECT {_STATE_COLUMNS} FROM {_newest(at, with_values)}")

    def state(at: str) -> str:
        return f"{keys(at)} {_checking(_STATE_TYPES, at)}"

    at_revision, at_time = "store.known_revision(revision::BIGINT)", _revision_at('"timestamp"::TIMESTAMPTZ')
    return {
        "kv": f"CREATE VIEW kv AS {keys(str(position))}",
        "kv_at": f"CREATE MACRO kv_at(revision) AS TABLE {state(at_revision)}",
        "kv_as_of": f'CREATE MACRO kv_as_of("timestamp") AS TABLE {state(at_time)}',
    }


_PREVIOUS_COLUMNS: Final = f"""{_CHANGE_COLUMNS}, before_value AS previous_value,
    {_text("before_value")} AS previous_value_text, before_main AS previous_mod_revision,
    store.value_json(before_value, before_main, before_decoded) AS previous_value_json,
    {_LEASE_EXPIRED} AS lease_expired, {_TIME_SOURCE}"""

_LISTED_PAIRS: Final = """(FROM store.all_rows SEMI JOIN store.pairs USING (key, main))
    JOIN store.pairs USING (key, main)
    LEFT JOIN (SELECT key, main AS before_main, value AS before_value, decoded AS before_decoded
               FROM store.all_rows
               SEMI JOIN (SELECT key, before_main AS main FROM store.pairs) USING (key, main))
        USING (key, before_main)"""


def _pairs_of_objects(with_values: WithValues, has_pairs: bool) -> str:
    if not has_pairs:
        return _pairs(objects(with_values))
    listed = objects(with_values, "(FROM store.all_rows SEMI JOIN store.pairs USING (key))")
    return f"{_LISTED_PAIRS} JOIN ({listed}) USING (key, key_text)"


def _rows_of_keys_with(deletions: Deletions | None) -> str:
    if deletions is None:
        return "store.rows"
    return f"store.all_rows SEMI JOIN (SELECT key FROM store.rows WHERE {deletions.value}) USING (key)"


def _pairs(keys: str = "", deletions: Deletions | None = None) -> str:
    """A FROM clause for the changes with their previous values. `keys` is an optional query: it limits the
    result to the keys that it selects, and adds its columns.

    `keys` is joined before the values, because a join holds one of its sides in memory. The window holds its
    rows in memory too, so it leaves the values out. If a put's version does not follow that of the row before
    it, its previous value is in a gap."""
    join = f"JOIN ({keys}) AS keys USING (key, key_text)" if keys else ""
    return f"""(SELECT key, key_text, main, CASE WHEN known THEN previous END AS before_main
          FROM (SELECT key, key_text, main, tombstone, lag(main) OVER before AS previous,
                    NOT lag(tombstone) OVER before
                    AND (tombstone OR lag(version) OVER before = version - 1) AS known
                FROM {_rows_of_keys_with(deletions)}
                WINDOW before AS (PARTITION BY key, key_text ORDER BY main))
          {"WHERE tombstone" if deletions else ""})
    {join}
    JOIN (SELECT * EXCLUDE (key_text) FROM store.all_rows) USING (key, main)
    LEFT JOIN (SELECT key, main AS before_main, value AS before_value, decoded AS before_decoded
               FROM store.all_rows) USING (key, before_main)"""


# Deletions are excluded in the aggregates. A filter on the rows would make DuckDB take them for the smaller
# side of the join, and hold all values in memory.
_CHANGED_KEYS: Final = f"""(
    WITH bounds AS (SELECT {_revision_of("from_revision")} AS old_bound,
        {_revision_of("to_revision")} AS new_bound),
    touched AS (
        SELECT DISTINCT key FROM store.rows
        WHERE main > (SELECT least(old_bound, new_bound) FROM bounds)
          AND main <= (SELECT greatest(old_bound, new_bound) FROM bounds)),
    old_mains AS (
        SELECT key, max(main) AS main FROM store.all_rows SEMI JOIN touched USING (key)
        WHERE main <= (SELECT old_bound FROM bounds) GROUP BY key HAVING NOT arg_max(tombstone, main)),
    new_mains AS (
        SELECT key, max(main) AS main FROM store.all_rows SEMI JOIN touched USING (key)
        WHERE main <= (SELECT new_bound FROM bounds) GROUP BY key HAVING NOT arg_max(tombstone, main)),
    old_rows AS (
        SELECT key, key_text, value, decoded, main
        FROM store.all_rows SEMI JOIN old_mains USING (key, main)),
    new_rows AS (
        SELECT key, key_text, value, decoded, main
        FROM store.all_rows SEMI JOIN new_mains USING (key, main))
    SELECT key, coalesce(o.key_text, n.key_text) AS key_text,
        o.main AS old_main, o.value AS old_value, o.decoded AS old_decoded,
        n.main AS new_main, n.value AS new_value, n.decoded AS new_decoded
    FROM old_rows o FULL JOIN new_rows n USING (key)
    WHERE o.main IS DISTINCT FROM n.main)"""


def _main_at(bound: str) -> str:
    """An aggregate for the revision of a key's value at a bound. It is NULL if the key had none."""
    main = f"CASE WHEN main <= {bound} THEN main END"
    return f"CASE WHEN NOT arg_max(tombstone, {main}) THEN max({main}) END"


# The bounds are materialized, so that they are checked even if there are no rows to join them with.
_TOUCHED_KEYS: Final = f"""(
    WITH bounds AS MATERIALIZED (SELECT {_revision_of("from_revision")} AS old_bound,
        {_revision_of("to_revision")} AS new_bound)
    SELECT DISTINCT key, old_bound, new_bound FROM bounds
    JOIN store.rows ON main > least(old_bound, new_bound) AND main <= greatest(old_bound, new_bound))"""

# A correlated subquery would compute `_CHANGED_KEYS` again for each outer row, but computes this form once.
# It is not the default, because DuckDB may hold all values in memory for its joins.
_CORRELATED_KEYS: Final = f"""(
    SELECT key, {KEY_TEXT}, {_main_at("old_bound")} AS old_main, {_main_at("new_bound")} AS new_main
    FROM {_TOUCHED_KEYS} JOIN (SELECT key, main, tombstone FROM store.all_rows) USING (key)
    GROUP BY key HAVING old_main IS DISTINCT FROM new_main)
    LEFT JOIN (SELECT key, main AS old_main, value AS old_value, decoded AS old_decoded FROM store.all_rows)
        USING (key, old_main)
    LEFT JOIN (SELECT key, main AS new_main, value AS new_value, decoded AS new_decoded FROM store.all_rows)
        USING (key, new_main)"""


def _changes(with_values: WithValues, masking: Masking, is_correlated: bool) -> str:
    keys = _CORRELATED_KEYS if is_correlated else _CHANGED_KEYS
    types = "BLOB VARCHAR VARCHAR BLOB BLOB VARCHAR VARCHAR BIGINT BIGINT JSON JSON"
    rows = f"""SELECT key, key_text,
        CASE WHEN old_main IS NULL THEN 'added' WHEN new_main IS NULL THEN 'removed' ELSE 'changed'
            END AS change,
        old_value, new_value, {_text("old_value")} AS old_value_text, {_text("new_value")} AS new_value_text,
        old_main AS old_mod_revision, new_main AS new_mod_revision,
        store.value_json(old_value, old_main, old_decoded) AS old_value_json,
        store.value_json(new_value, new_main, new_decoded) AS new_value_json
    FROM {with_values(keys, old_value="old_main", new_value="new_main")}"""
    return f"""CREATE MACRO changes(from_revision, to_revision) AS TABLE {masking(rows, "new_", "old_")}
    {_checking(types, _revision_of("from_revision"), _revision_of("to_revision"))}"""


def _history_of(with_values: WithValues, masking: Masking) -> str:
    rows = """(FROM store.rows
        WHERE key = CASE WHEN typeof(name) = 'BLOB' THEN name::BLOB ELSE encode(name::VARCHAR) END
        ORDER BY main)"""
    changes = f"SELECT {_HISTORY_COLUMNS} FROM {with_values(rows, value='main')}"
    return f"CREATE MACRO history_of(name) AS TABLE {masking(changes)}"


_EXPIRES_AT: Final = f"""CREATE MACRO expires_at(lease) AS
    CASE WHEN lease BETWEEN {deadlines.at(0)} AND {deadlines.at(deadlines.TIME_MS_MAX)}
        THEN make_timestamptz((lease - ({deadlines.at(0)}))::BIGINT * 1000) END"""

_PREFIXES: Final = """CREATE MACRO prefixes(depth) AS TABLE
    WITH named AS (
        SELECT key, value, tombstone, main,
            coalesce(nullif(regexp_extract(key_text, '^/?([^/]*/){' || depth::INTEGER || '}'), ''),
                     key_text) AS prefix
        FROM store.rows),
    newest AS (
        SELECT prefix, octet_length(key) AS key_bytes, count(*) AS writes,
            arg_max(coalesce(octet_length(value), 0), main) AS value_bytes,
            arg_max(tombstone, main) AS gone
        FROM named GROUP BY prefix, key)
    SELECT prefix,
        count(*) FILTER (WHERE NOT gone) AS keys,
        coalesce(sum(key_bytes + value_bytes) FILTER (WHERE NOT gone), 0)::BIGINT AS bytes,
        sum(writes)::BIGINT AS writes
    FROM newest GROUP BY prefix ORDER BY prefix"""

# The window sorts one row for each life and each deletion, instead of all changes.
_LIFETIMES: Final = f"""
    SELECT key, key_text, create_revision, make_timestamptz(created_ms * 1000) AS created_at,
        CASE WHEN after.tombstone THEN after.main END AS delete_revision,
        CASE WHEN after.tombstone THEN make_timestamptz(after.time_ms * 1000) END AS deleted_at,
        CASE WHEN after.tombstone THEN to_milliseconds(after.time_ms - created_ms) END AS duration,
        after IS NULL AS is_current, writes, lease, after.lease_expired AS lease_expired
    FROM (SELECT *, lead(struct_pack(main, time_ms, tombstone, lease_expired))
                OVER (PARTITION BY key, key_text ORDER BY main) AS after
          FROM (SELECT key, key_text, tombstone, max(create_revision) AS create_revision, max(main) AS main,
                    max(version) AS writes, arg_max(lease, main) AS lease,
                    max(CASE WHEN {_IS_ON_TIME} THEN time_ms END) AS time_ms,
                    min(CASE WHEN main = create_revision AND {_IS_ON_TIME} THEN time_ms END) AS created_ms,
                    any_value({_LEASE_EXPIRED}) AS lease_expired
                FROM {{rows}}
                GROUP BY key, key_text, tombstone, CASE WHEN tombstone THEN main ELSE create_revision END))
    WHERE NOT tombstone"""

_SIDES: Final = {
    "leases": """CREATE VIEW leases AS
        SELECT id, ttl_seconds, remaining_ms, coalesce(attached.keys, 0) AS keys
        FROM store.lease_rows
        LEFT JOIN (SELECT lease AS id, count(*) AS keys FROM kv WHERE lease <> 0 GROUP BY lease) attached
        USING (id)""",
    "raft_events": "CREATE VIEW raft_events AS FROM store.raft_event_rows",
    "members": "CREATE VIEW members AS SELECT * FROM store.member_rows",
    "compactions": """CREATE VIEW compactions AS
        SELECT revision, make_timestamptz(time_ms * 1000) AS compacted_at FROM store.compaction_rows""",
}
