"""The SQL engine: runs users' queries on a snapshot of the history.

A query sees one snapshot throughout. It cannot affect the store, the members, files or other queries.

`pool` keeps a few processes, each a `worker_process` that runs `worker`; `messages` is their protocol. A
worker creates an in-memory DuckDB, defines the tables over parts and tail (`schema`), runs the statement
(`sandbox`) and returns an Arrow stream (`result_types`). `readable` hides the rows that the user may not
read. SQL is untrusted code and DuckDB has no internal isolation, so there are four independent layers of
defence:

1. The syntax tree is checked against an allow list (`allow_list`, `functions`), because a SELECT can contain
   a DELETE or a COPY.
2. The DuckDB instance is locked (`engine`): no files but the parts, no extensions, no settings, limited
   memory and time.
3. The kernel confines the process (`confinement`): it cannot execute, connect, exceed its memory, or write
   outside its spill directory.
4. The process is disposable: its parent kills it after the timeout, and does not trust its output.

`preparing` rewrites a statement before it is checked, with the lexer `sql_tokens`: `pivots` finds the columns
of a PIVOT. For the PostgreSQL port, `postgres_dialect` translates to DuckDB's spellings, `postgres_catalog`
defines pg_catalog, `postgres_semantics` gives a statement PostgreSQL's meaning, `postgres_inference` finds
the types of parameters, and `postgres_types` maps types.
`json_paths`, `kubernetes_view` and `change_log` are parts of `schema`.
`raft_log` defines the table function over the members' logs. `exported` defines the tables in a stock DuckDB,
over an export. `references` finds the revisions that a statement asks for, and `completeness` warns if the
history lacks some of them. `narrowing` leaves out the parts that it does not need.

This file imports nothing, because gateways use the lexer and the types without loading DuckDB or Arrow.
"""
