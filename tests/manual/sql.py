"""The reference of SQL tables and functions."""

from __future__ import annotations

import random
import tempfile
from itertools import groupby
from pathlib import Path

from etcray_storage.query.checking import functions
from etcray_storage.query.views.schema import NAMES, SCALAR_FUNCTIONS, TABLE_FUNCTIONS, TABLES
from tests.history.model import Model, ask, open_store, rows_of
from tests.manual.markdown import anchor, code, line, table

ARGUMENTS = {"kv_at": "5", "kv_as_of": "now()", "changes": "2, 5", "history_of": "'a'", "prefixes": "1"}
ARGUMENTS |= {"raft_log": "NULL", "raft_commands": "NULL", "json_changes": "NULL, NULL", "change_log": ""}

COLUMNS = {
    "key": "The key.",
    "value": "The value; NULL if it was erased or redacted, or is a masked Kubernetes Secret.",
    "key_text": "The key as text; NULL if it is not valid UTF-8.",
    "value_text": "The value as text; NULL if it is not valid UTF-8.",
    "value_json": "The value as JSON, with [Kubernetes objects](../kubernetes-history.md) decoded; "
    "NULL for others.",
    "mod_revision": "Revision of the change.",
    "sub_revision": "Position within the transaction; NULL for users who may not read all keys.",
    "create_revision": "Revision at which the key was created.",
    "version": "Number of writes since the key was created.",
    "lease": "ID of the attached lease, or a deadline (see `expires_at`); 0 for none.",
    "op": "`put` or `delete`.",
    "committed_at": "Time of the change, by the cluster's time; see `time_source`.",
    "time_source": (
        "What `committed_at` means. Normally `commit`. A copy made with `--follow` records when a "
        "change arrived: `observed` means within 5 s of the commit, and `late` means possibly much "
        "later."
    ),
    "author": "The user who made the change, if authentication was enabled.",
    "previous_value": "The value before the change; NULL if there was none, or it is in a gap.",
    "previous_value_text": "The previous value as text.",
    "previous_mod_revision": "Revision of the previous value.",
    "previous_value_json": "The previous value as JSON.",
    "lease_expired": (
        "Whether the key was deleted because its lease expired; false for a revoked lease. NULL if "
        "the key was not deleted, or the delete is in a gap. Always false for deletes recorded by "
        "early releases."
    ),
    "created_at": "Time of the creation; NULL if that revision is not retained, or arrived late at "
    "a copy made "
    "with `--follow`.",
    "delete_revision": "Revision of the delete; NULL if there is none in the history.",
    "deleted_at": "Time of the delete; NULL if it arrived late at a copy made with `--follow`.",
    "duration": "Time from creation to delete.",
    "is_current": "Whether the key has not been deleted since this creation.",
    "lifetimes.writes": "Number of puts from the creation to the delete.",
    "lifetimes.lease": "ID of the lease of the last put; 0 for none.",
    "locks.kind": "`lock` or `permit`; NULL if the value was erased, so that it may be an election.",
    "locks.name": "The name of the lock or semaphore; NULL if it is not valid UTF-8.",
    "host": "The client's host name. NULL for etcd's clients, for clients of etcray 0.3, and if it "
    "was erased.",
    "pid": "The client's process ID; NULL where `host` is.",
    "locks.author": "The user who asked, if authentication was enabled.",
    "outcome": "`held`, `released` or `lost` for a holder, and `waiting` or `gave up` for a waiter; NULL if "
    "unknown. See [Who held the lock?](../sql.md#who-held-the-lock).",
    "locks.requested_at": "When the client asked.",
    "acquired_at": "When its turn came; NULL if it never did.",
    "ended_at": "When its key was deleted; NULL while it holds or waits.",
    "wait": "Time from the request until its turn came, or it gave up.",
    "locks.duration": "Time from its turn to the end.",
    "request_revision": "Revision at `requested_at`.",
    "acquire_revision": "Revision at `acquired_at`.",
    "end_revision": "Revision at `ended_at`.",
    "fencing_token": "The holder's fencing token; NULL for a waiter.",
    "locks.lease": "ID of the client's lease. Successive holders in one process may use the same.",
    "is_certain": "False if only the form of the key says that this is a lock: `NAME/LEASE_ID`, with an "
    "empty or erased value. etcd's locks have that form, but any program can write it.",
    "queue": "The name of the queue.",
    "attempts.id": "The id of the item, as `put` returned it.",
    "attempt": "1 for the first attempt. A released one does not count, and a retried dead letter starts at "
    "1 again. NULL if the value was erased.",
    "started_at": "When a consumer claimed the item.",
    "attempts.ended_at": "When the attempt ended; NULL while it runs. After a crash, when the item was taken "
    "back.",
    "attempts.duration": "Time from the start to the end.",
    "attempts.outcome": "`running`, `done`, `failed`, `released`, `cancelled` or `deleted`; NULL if unknown. "
    "See [Each item's past](queues.md#each-items-past).",
    "attempts.error": "Why this attempt failed; NULL unless it did, and if the value was erased.",
    "is_dead_letter": "Whether this attempt made the item a dead letter.",
    "due_at": "When the item was put, plus its delay, on the producer's clock.",
    "consumer": "The ID of the consumer's lease, in hexadecimal.",
    "start_revision": "Revision at `started_at`.",
    "api_version": "The API version in which the object was stored.",
    "kubernetes_history.kind": "The object's kind, such as `Deployment`.",
    "namespace": "The object's namespace; NULL if it is cluster-scoped.",
    "kubernetes_history.name": "The object's name, which is the last part of its key.",
    "uid": "The object's UID, which tells objects with the same name apart.",
    "field_manager": "The [tool that made the change](../kubernetes-history.md#field-managers); "
    "NULL if unknown.",
    "changed_paths": "The JSON paths that changed, without `resourceVersion` and `managedFields`.",
    "object": "The object after the change; NULL for a delete.",
    "previous_object": "The object before the change; NULL if there was none, or it is in a gap.",
    "entry": "The type of the row. `change` is a change, and `hidden` counts hidden changes. `gap`, `late` "
    "and `clock` mark missing revisions or unreliable times. See [What "
    "changed?](../what-changed.md#in-sql) for the arguments and further entries.",
    "action": "`created`, `changed`, `deleted` or `expired`.",
    "change_log.kind": "The kind of a Kubernetes object; NULL for other keys.",
    "full_kind": "The kind, followed by its API group unless it is built in: `Service.serving.knative.dev`.",
    "owner_uid": "The UID of the object that controls this one.",
    "change_log.name": "The name of a Kubernetes object.",
    "manager": "The field manager of a Kubernetes object, or the author of another key; NULL if unknown.",
    "fields": "The changed fields, for display: each has `old` and `new`, or the `lines` of a diff.",
    "note": "The message of a row that is not a change. For a change without `fields`, the reason.",
    "category": "Why the counted changes are hidden.",
    "changes": "Number of hidden changes.",
    "path": "A JSON path such as `$.spec.ports[0].name`. Arrays are compared by position.",
    "json_changes.old_value": "The part of `old_json` at this path; NULL if it is absent.",
    "json_changes.new_value": "The part of `new_json` at this path; NULL if it is absent.",
    "old_value_json": "The old value as JSON.",
    "new_value_json": "The new value as JSON.",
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
    "erasures.id": "Unique and increasing.",
    "erasures.kind": "`erase` for `etcray history erase`, `redact` for `--history-redact`.",
    "erasures.key": "The key or prefix.",
    "erasures.range_end": "End of the key range, exclusive; empty for no end.",
    "before_revision": "The erasure applies to values written before this revision; NULL while a "
    "prefix is redacted.",
    "erasures.revision": "The history's revision when the erasure was requested. Values that were "
    "current then are "
    "kept.",
    "requested_at": "Time of the request.",
    "requested_by": "The account and host that ran `etcray history erase`.",
    "erased_values": "Number of stored values that the erasure removed.",
    "first_revision": "First missing revision.",
    "last_revision": "Last missing revision.",
    "raft_commands.index": "Raft index of the command's entry.",
    "raft_commands.term": "Raft term in which the entry was created.",
    "raft_commands.leader": "The leader of that term; NULL if the member does not know it.",
    "raft_commands.time": "When the leader created the entry, by its clock.",
    "raft_commands.position": "Position of the command in its entry, from 0.",
    "raft_commands.operation": "For example `put`, `delete_range`, `txn`, `counter_add` or `lease_expire`.",
    "raft_commands.key": "The key that the command asks to write; NULL if it names none, or several.",
    "raft_commands.range_end": "End of the range that it asks to delete; NULL for one key.",
    "raft_commands.revision": "The revision that it made; NULL if it changed no key, or `outcome` is NULL.",
    "raft_commands.outcome": "`applied`, `refused`, or `retry` for a copy of a command that was "
    "applied before. NULL if the member has not applied the entry since it started.",
    "raft_commands.error": "Why the command was refused.",
    "raft_events.position": "Numbers the rows by time. It also orders a member's events of one millisecond.",
    "raft_events.time": "When it happened, by the member's clock; NULL for `missing`.",
    "raft_events.member": "The member that decided it.",
    "raft_events.event": "[What happened](events.md#raft-events).",
    "raft_events.term": "The member's term after the event.",
    "raft_events.role": "Its role after the event: `follower`, `pre-candidate`, `candidate` or `leader`.",
    "raft_events.peer": "The other member that the event is about.",
    "raft_events.index": "The last index of the member's log, unless the event says otherwise.",
    "raft_events.reason": "Why the role changed, or why the member refused.",
    "raft_events.previous_leader": "For `role`, the leader that the member knew before.",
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


WRONG_CLOCKS = """\
Suppose that the cluster's time was an hour ahead from 12:00 to 12:10. Times are then unreliable from the last
write before 12:00 to the first write after 12:10, and from 13:00 to 13:10.

- `kv_as_of`, `changes` and `revision_at` warn if you give them an unreliable time.
- `etcray up --at`, `etcray history erase --before` and a query on an export fail for such a time.
- `etcray log` warns if it shows revisions with wrong times. A query warns if it uses the wrong times to
  filter, order or group rows.

An error that is under 5 s, or shorter than the pauses between writes, can go unnoticed."""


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
    names = sorted(name for name in functions.FUNCTIONS if name.isidentifier() and name not in NAMES)
    return [
        *parts,
        "## Scalar functions",
        table(("Function", "Result"), [(code(name), about) for name, about in SCALAR_FUNCTIONS.items()]),
        "## Unreliable times",
        WRONG_CLOCKS,
        "## Allowed DuckDB functions",
        "Queries may use DuckDB's operators and the functions below. Others are rejected.",
        f"Table functions: {code(*sorted(functions.TABLE_FUNCTIONS - NAMES))}.",
        "\n".join(f"- {code(*group)}" for _, group in groupby(names, key=lambda name: name[0])),
    ]
