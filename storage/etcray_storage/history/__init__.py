"""The history store: a copy of the revisions that outlives compaction, and SQL over it.

Guarantees
----------
- The store is complete from its first known state up to its *position*, except for *gaps*, which it lists. A
  batch of rows and the position that it reaches are stored atomically; a repeated batch changes nothing.
- It may lose its newest rows (power loss, a damaged part), but never loses earlier ones without reporting a
  gap. None of the cluster's guarantees depends on it.
- A request to remove values (`erasures`) is carried out (`erasing`) despite crashes and refetched rows.
- A query sees one snapshot throughout. It cannot affect the store, the members, files or other queries.

On disk
-------
    LOCK                                 held by the process that has the store open
    manifest.json                        lists the valid files; checksummed, and replaced by rename
    tail-00000007.rows                   batches not yet in a part, each with the position that it reaches
    parts/00000003-2-131073.parquet      rows of revisions 2 to 131073, sorted by key, mode 0400
    parts/00000006-base-90000.parquet    a base, left by retention: the state at revision 90000
    parts/00000007-0.keys                temporary, while a base is being built
    requests/                            the audit log, if enabled: see `requests`

New rows go to the tail. When it is large enough it becomes a part, atomically: 1. The part is written,
fsynced and renamed. 2. A new tail is created, holding the position. 3. The manifest is replaced. 4. The old
tail is removed. Unlisted files are removed at the next start. `retention` replaces old parts with a base in
the same way, and `pruning` does so on request; `base` restarts the store after a gap. Arrow writes all files,
and `merge` reads several parts at once in bounded memory. DuckDB runs the queries.

Queries
-------
`pool` keeps a few processes, each a `worker_process` that runs `worker`; `messages` is their protocol. A
worker creates an in-memory DuckDB, defines the tables over parts and tail (`schema`), runs the statement
(`sandbox`) and returns an Arrow stream. `readable` hides the rows that the user may not read. SQL is
untrusted code and DuckDB has no internal isolation, so there are four independent layers of defence:

1. The syntax tree is checked against an allow list (`allow_list`, `functions`), because a SELECT can contain
   a DELETE or a COPY.
2. The DuckDB instance is locked (`query_engine`): no files but the parts, no extensions, no settings, limited
   memory and time.
3. The kernel confines the process (`confinement`): it cannot write, execute, connect or exceed its memory.
4. The process is disposable: its parent kills it after the timeout, and does not trust its output.

`preparing` rewrites a statement before it is checked: `pivots` finds the columns of a PIVOT, and for the
PostgreSQL port `postgres_dialect` translates to DuckDB's spellings and `postgres_catalog` defines pg_catalog.
`json_paths` and `kubernetes_view` are parts of `schema`. `raft_log` defines the table function over the
members' logs. `exported` defines the tables in a stock DuckDB, over an export.

Between copies of the history, `copying` merges erasures and `receiving` moves parts; `removal` deletes one.
Parts are not merged, so a query about one key reads each of them. A damaged part and all later ones are
dropped and fetched again; whatever neither the members nor another copy have by then becomes a gap.
"""

from etcray_storage.history.base import BaseBuilder
from etcray_storage.history.messages import Query, QueryAnswer
from etcray_storage.history.pool import QueryPool
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import Compaction, Gap, HistoryBatch, SideTables
from etcray_storage.history.store import HistoryStore, Snapshot, StoreStatus

__all__ = [
    "BaseBuilder",
    "Compaction",
    "Gap",
    "HistoryBatch",
    "HistoryStore",
    "Query",
    "QueryAnswer",
    "QueryPool",
    "Retention",
    "SideTables",
    "Snapshot",
    "StoreStatus",
]
