"""The SQL engine: runs users' queries on a snapshot of the history.

A query sees one snapshot throughout. It cannot affect the store, the members, files or other queries.

Each of these imports only from those below it:

    workers      the pool of processes that run queries
    execution    runs one query in a worker, and builds its answer
    changes      searches the changes in pieces, for `change_log` and `kubernetes_history`
    checking     rewrites a statement, and checks it against the allow list
    views        the tables and functions that a query sees
    syntax       reads the tokens and the syntax tree of a statement

`messages` is the protocol between the pool and a worker, `engine` is the locked DuckDB of one query, and
`result_types` maps the types of its result to Arrow. `limits` says what one query may use.

Retention may differ by prefix. `syntax.key_ranges` finds the keys of a statement, and the latest of their
horizons becomes a gap for it. So the tables, refusals and warnings know only gaps. Only `locks` computes its
rows from gaps, and so gets those of each prefix (`history.prefix_gaps`).

SQL is untrusted code and DuckDB has no internal isolation, so there are four independent layers of defence:

1. The syntax tree is checked against an allow list (`checking`), because a SELECT can contain a DELETE or a
   COPY.
2. The DuckDB instance is locked (`engine`): no files but the parts, no extensions, no settings, limited
   memory and time.
3. The kernel confines the process (`workers.confinement`): it cannot execute, connect, exceed its memory, or
   write outside its spill directory.
4. The process is disposable: its parent kills it after the timeout, and does not trust its output.

No `__init__.py` here imports anything, because gateways use the lexer and the types without loading DuckDB or
Arrow.
"""
