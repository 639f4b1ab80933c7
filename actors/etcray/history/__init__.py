"""The history actor: keeps a copy of the revisions and runs SQL on it, separately from the members.

Guarantees
----------
- A query sees at least everything that was committed when it was issued; a stale query does not wait for
  that. Both report the revision that they saw, and see nothing newer.
- Compacted revisions stay here until the history's own retention drops them.
- It cannot harm the members: SQL runs in separate processes, replication is cheap for them and limited by the
  history's disk, and a crash affects only running queries.
- Its directory may be lost at any time. It is rebuilt from another copy, or from what the members still have.

Replication
-----------
The fetcher requests the revisions after its position, and gets them as Arrow. When far behind, it fetches
batches of a few MiB back to back. When caught up, it long-polls the leader every `PACE_SECONDS`, so that a
busy leader serves five calls a second instead of one per batch. A query that waits for a revision ends the
pause, so only `--stale` queries see this lag.

A compaction only forbids reading rows. They are deleted when a member's tables are rewritten, and a rewrite
keeps those that a live copy has not read. Every member learns each copy's position, because any of them may
become the source. So nothing is lost while the history is slow or down. This is bounded by
`HISTORY_UNREAD_BYTES_MAX`, `HISTORY_UNREAD_SECONDS_MAX`, and low disk space. Beyond these, unless another
copy has the rows, the store restarts from the state at a compacted revision, and records the gap.

Copies
------
On several nodes there are several actors, each with its own directory. Each follows the members by itself,
so a failover copies nothing. The supervisor says which one is active, and where the others are.
Neither SQL nor backups depend on it then: gateways query a standby if the active copy does not answer, and
the Raft leader leases the active role to one copy at a time (`active_role`).

A copy that is empty, or whose next rows the members have dropped, fetches another copy's parts (`copying`).
Copies compare their revisions every few seconds (`syncing`), so a gap is repaired by a copy that does not
have it. `peers` has their messages. Settings, erasures and prunings reach each copy through the Raft log
(`control`).

Calls
-----
Gateways and other copies call over the cluster's transport, as they call members, so with client TLS queries,
results and files are encrypted between machines. Only the supervisor and commands call the actor's methods.

Threads
-------
Each background thread repeats one step (`threads`). If a step raises, the process exits.

    transport threads  run queries, requested backups, erasures and prunings; a query holds one
    fetcher            appends rows, copies parts, erases, and clears the store, so these never overlap
    reporter           sends the position to the other members; a silent member blocks only this thread
    retention          drops old revisions and merges small parts, which may take minutes
    syncing            confirms the control records, repeats prunings, and compares the copies
    backups            makes the scheduled and the continuous backups
    heartbeat          shows in the backup location that the cluster runs
    active-role        claims the lease, and starts or stops the active copy's work
    event-log          writes the event log
    source             follows another etcd; only in the active copy of `etcray up --follow`

A close stops `source` without waiting, as it uses no files. It then waits `opened.CLOSE_SECONDS` for the four
above it, and for the fetcher's three without a limit. The lease is returned last.

Shared state, and what guards it:

    the store                         its own locks; readers take a snapshot
    the fetch plan, clearings         `Fetcher._moved`, which is never held during I/O
    a base, parts from another copy   only the fetcher thread
    the backup schedule               `Backups._making`
    control records, settings         `ControlCache._applying`, which is never held during a call
    the lease                         only the active-role thread writes it
    the role's work, `source`         `HistoryService._scheduling`
    running queries                   `HistoryService._queries_lock`
    links, the leader, problems       replaced as a whole

Corruption
----------
Parts have checksums. When the store is opened, a damaged file and all later ones are dropped and fetched
again. A failure while it is open ends the process, and the next one checks the files. A lock file keeps two
processes from opening one store.

Out of scope
------------
Leases and members have no history. Their tables show the leader's state when the query begins.

Modules
-------
    actor, service   the Ray shell, and the calls that it serves
    listener         serves gateways and other copies on the cluster's transport
    opened           the store, threads and event log of an open copy
    active_role      claims the lease without which no copy makes scheduled backups
    fetcher          fills the store; `fetch_plan` decides what it requests from which member
    links            connects to the members, and finds the leader for every caller
    threads          runs and stops the background threads
    cluster_reads    gets the read index, leases and members; `member_logs` gets entries for `raft_log()`
    member_events    gathers the table `raft_events`
    addon_interfaces how `actor` hands in the `source` thread of `etcray up --follow`
    replication/     calls between the copies, and fetching revisions from another copy
    maintenance/     backups, erasure, pruning, and following the control records

The store is `etcray_storage.history`, and the SQL engine is `etcray_storage.query`.
"""
