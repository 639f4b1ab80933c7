"""The history: every revision of every key, kept longer than the members keep it, and asked with SQL.

What it promises
----------------
- The store is complete from its first known state up to its *position*, but for *gaps*, which it names. A
  batch of rows counts with the position that it reaches, or not at all; a repeated batch changes nothing.
- It may lose what is newest (by a power loss, a damaged part), never what is in between without saying so.
  Nothing that the cluster promises depends on it.
- A query sees one snapshot, however long it runs. Nothing that it does reaches the store, the members, the
  files or another query.

On disk
-------
    LOCK                                 held by the process that has the store open
    manifest.json                        which of the following count; replaced by rename, with a checksum
    tail-00000007.rows                   batches since the last seal, each with the position that it reaches
    parts/00000003-2-131073.parquet      sealed rows of revisions 2 to 131073, ordered by key, mode 0400
    parts/00000006-base-90000.parquet    what retention left of dropped parts: the state at revision 90000
    parts/00000007-0.keys                while a base is being built; no start keeps it
    requests/                            who asked gateways for what, if that is noted: see `requests`

Rows arrive in the tail. When it is large enough it is written as a part, and a new tail begins. The
manifest makes this one step: 1. the part is written, synced, renamed. 2. The new tail is created, holding
the position. 3. The manifest is replaced. 4. The old tail is removed. What nothing names is removed at the
next start. `retention` drops parts in the same way and puts a base in their place, and `pruning` does
so on request; `base` begins again behind a gap.
Arrow writes all of this, and `merge` reads parts side by side, in the same memory for any
size. DuckDB answers the queries.

A query
-------
`pool` has a few worker processes, each a `worker_process`.
A worker makes an instance of DuckDB in memory, defines the tables over
parts and tail (`schema`), runs the statement, and sends the result as an Arrow stream. SQL is code, and
DuckDB has no borders inside, so there are four layers, each enough for the attacks that were thought of:

`messages` are what passes between the two. `sandbox` has the workers' side of these, and `readable` lets
DuckDB see no more than what the user may read:

1. The syntax tree is checked by what is allowed (`allow_list`, `functions`): a SELECT can hold a DELETE or
   a COPY.
2. The instance is locked (`query_engine`): no file but the parts, no extension, no setting, little memory
   and time.
3. The process is confined by the kernel (`confinement`): it cannot write, execute, connect or grow.
4. The process is disposable: its parent kills it when it overruns, and trusts nothing that it says.

What it leaves out
------------------
Merging of parts: a query about one key looks into each. Repair: a damaged part goes with all that follows
it, and is fetched again; what the members have compacted by then is a gap.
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
