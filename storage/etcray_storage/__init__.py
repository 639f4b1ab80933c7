"""What is true on disk, and what can be computed from it. Usable without Ray.

The layers, from the disk up
----------------------------
- `engine`: DuckDB behind one door, with the settings and traps that everything else relies on;
  `query_engine` is the one for users' SQL, `result_types` what it answers in.
- `data_directory`: who owns the directory: identity, lock, incarnation. `disk_space`: how much room it has.
  `syncing` makes its files durable.
- `log`: the durable Raft log: a journal, segments in DuckDB, checksum chain, durable tip.
- `mvcc`: the revisions of all keys: the in-memory index, and the tables that hold old values.
- `machine`: the replicated state machine: what each command does. Pure. `loading` fills it from the tables.
- `history`: the revisions for SQL, kept longer, and the processes that answer queries, which begin in
  `query_worker`.
- `backup`: copies of the history's files, and the tables of a cluster that begins with them.
- `bbolt`: files of etcd's own format, for its snapshots.
- `commands`, `types`, `errors`, `file_errors`, `limits`, `wire`, `proto`: the vocabulary that all of it
  shares. `progress` tells how far a long job is; `giving_way` lets other threads run meanwhile;
  `histogram` counts how long things took.

`recover` makes a cluster without a majority go on from one directory. `compiled` says whether this
installation has its fastest modules compiled. `child_environment` is what helper processes inherit.

The order of truth
------------------
The log is the truth: an entry that is in the log of a majority has happened. The tables are a copy of
what applying the log gives, written in the background, each time together with the index of the last
entry that they include. After a crash the entries behind that index are applied again; applying is
deterministic, so the result is the same. Only when the tables hold an entry may the log forget it.

What can go wrong, and who notices
----------------------------------
A commit whose sync failed, a file that DuckDB refuses, a log shorter than its durable tip, a broken
checksum chain: each becomes one of the errors in `errors`, by what an operator can do about it. A
member that finds its log damaged must not vote, because it may have forgotten a promise.

`storage` never imports the package `etcray`: the arrows go one way, and a test enforces it.
"""
