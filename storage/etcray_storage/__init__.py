"""Everything that etcray stores on disk, and what is computed from it. Usable without Ray.

Layers, from the disk up:

- `protocol`: the commands, types and limits that all layers share. `proto` has etcd's messages.
- `files`: atomic replacement, locks, syncing, a member's directory, the wrapper around DuckDB, and object
  stores.
- `log`: the durable Raft log: a journal, segments in DuckDB, a checksum chain and a high-water mark.
- `mvcc`: the revisions of all keys: the in-memory index, and the tables that hold old values.
- `machine`: the replicated state machine, without I/O.
- `recovery`: restores that machine from the tables, and a cluster from one member after the loss of a quorum.
- `migrations`: converts the files of earlier releases once, so that the other layers know one format.
- `history`: the revisions that outlive compaction. `revisions` describes them without their rows.
- `query`: users' SQL over the history, in sandboxed processes whose entry point is `query_worker`.
- `backup`: copies of the history's files, and restoring a cluster from them.
- `bbolt`: etcd's snapshot format. `kubernetes`: the objects that Kubernetes stores, decoded to JSON.
- `addons`: PostgreSQL's SQL dialect, which is optional.

`support` has small helpers. Four modules cannot move into a package: a running history starts `query_worker`
by this name, and Ray's pickles between two releases name `errors`, `lineage` and `recency`.

The log is the truth: an entry that is in the log of a majority has happened. The tables hold the result of
applying the log. They are written in the background, each time together with the index of the last entry that
they include. After a crash the entries after that index are applied again; apply is deterministic, so the
result is the same. The log may drop an entry only once the tables include it.

A failed fsync, a file that DuckDB rejects, a log shorter than its high-water mark, a broken checksum chain:
each becomes one of the exceptions in `errors`, grouped by what an operator can do about it. A member whose
log is damaged must not vote, because it may have forgotten a vote or an acknowledgement.

This package never imports `etcray`; a test enforces that.

PYTEST_DONT_REWRITE: see `etcray`.
"""
