"""The reference of SQL tables and functions."""

from __future__ import annotations

import random
import tempfile
from itertools import groupby
from pathlib import Path

from etcray_storage.history import functions
from etcray_storage.history.schema import NAMES, TABLE_FUNCTIONS, TABLES
from tests.history.model import Model, ask, open_store, rows_of
from tests.manual.markdown import anchor, code, line, table

ARGUMENTS = {"kv_at": "5", "kv_as_of": "now()", "changes": "2, 5", "history_of": "'a'", "prefixes": "1"}
ARGUMENTS["raft_log"] = "NULL"

COLUMNS = {
    "key": "The key.",
    "value": "The value.",
    "key_text": "The key as text; NULL if it is not valid UTF-8.",
    "value_text": "The value as text; NULL if it is not valid UTF-8.",
    "value_json": "The value as JSON; NULL if it is not valid JSON.",
    "mod_revision": "Revision of the change.",
    "sub_revision": "Position within the transaction; NULL for users who may not read all keys.",
    "create_revision": "Revision at which the key was created.",
    "version": "Number of writes since the key was created.",
    "lease": "ID of the attached lease; 0 for none.",
    "op": "`put` or `delete`.",
    "committed_at": "Time of the change, by the leader's clock.",
    "author": "The user who made the change, if authentication was enabled.",
    "previous_value": "The value before the change; NULL if there was none, or it is in a gap.",
    "previous_value_text": "The previous value as text.",
    "previous_mod_revision": "Revision of the previous value.",
    "change": "`added`, `removed` or `changed`.",
    "old_value": "The value at `from_revision`.",
    "new_value": "The value at `to_revision`.",
    "old_value_text": "The old value as text.",
    "new_value_text": "The new value as text.",
    "old_mod_revision": "Revision of the old value.",
    "new_mod_revision": "Revision of the new value.",
    "prefix": "The prefix.",
    "prefixes.keys": "Number of current keys.",
    "bytes": "Size of the current keys and values.",
    "writes": "Number of retained changes, including deletes.",
    "leases.id": "Lease ID.",
    "ttl_seconds": "Granted TTL.",
    "remaining_ms": "Time until the lease expires.",
    "leases.keys": "Number of attached keys.",
    "members.id": "Member ID.",
    "name": "Member name.",
    "is_learner": "Whether the member is a learner.",
    "is_leader": "Whether the member is the leader.",
    "peer_urls": "Peer URLs.",
    "client_urls": "Client URLs.",
    "revision": "Revision up to which the members compacted.",
    "compacted_at": "Time at which the history noticed the compaction.",
    "answered_at": "Time of the response.",
    "gateway": "The gateway that served the request.",
    "user_name": "The authenticated user.",
    "address": "The client's address.",
    "method": "gRPC method or HTTP path.",
    "range_end": "End of the requested key range.",
    "received_bytes": "Size of the request.",
    "sent_bytes": "Size of the response.",
    "microseconds": "Duration of the request.",
    "code": "gRPC status code.",
    "is_refused": "Whether the code is other than OK or CANCELED.",
    "first_revision": "First missing revision.",
    "last_revision": "Last missing revision.",
    "raft_log.index": "Raft index of the entry.",
    "raft_log.term": "Raft term in which the entry was created.",
    "raft_log.time": "When the leader created it, by its clock; NULL for the empty entry that starts a term.",
    "raft_log.kind": "`commands`, or `membership` for a membership change.",
    "raft_log.origin": "Session IDs of the gateways that sent its commands, or `leader`; comma-separated.",
    "raft_log.commands": "Number of commands in the entry. A transaction is one command.",
    "raft_log.size": "Size of the payload in bytes.",
    "raft_log.payload": "The encoded commands, including values and password hashes.",
}
"""By column, or by table and column where the meanings differ. Add a line for each new column."""


def _columns(store, name):
    source = f"{name}({ARGUMENTS[name]})" if name in ARGUMENTS else name
    rows = [
        (code(column), kind, COLUMNS.get(f"{name}.{column}") or COLUMNS[column])
        for column, kind, *_ in rows_of(ask(store, f"DESCRIBE SELECT * FROM {source}"))
    ]
    return table(("Column", "Type", "Description"), rows)


def sql_page():
    relations = {
        name: line(about[0].upper() + about[1:]) + "." for name, about in (TABLES | TABLE_FUNCTIONS).items()
    }
    index = [(f"[`{name}`](#{anchor(name)})", about) for name, about in relations.items()]
    parts = [
        "# SQL tables and functions",
        "See [SQL and history](../sql.md) for examples, retention and permissions.",
        table(("Table or table function", "Contents"), index),
    ]
    model = Model()
    model.grow(random.Random(1), 10)
    with tempfile.TemporaryDirectory() as directory:
        store = open_store(Path(directory))
        store.append(model.batch(1, model.revision))
        for name, about in relations.items():
            parts += [f"## {name}", about, _columns(store, name.partition("(")[0])]
        store.close()
    names = sorted(name for name in functions.FUNCTIONS if name.isidentifier())
    return [
        *parts,
        "## Allowed DuckDB functions",
        "Queries may use DuckDB's operators and the functions below. Others are rejected.",
        f"Table functions: {code(*sorted(functions.TABLE_FUNCTIONS - NAMES))}.",
        "\n".join(f"- {code(*group)}" for _, group in groupby(names, key=lambda name: name[0])),
    ]
