"""Runs one query inside a worker, and builds its answer.

`sandbox` has the statement checked, defines the views that it needs in a new DuckDB instance, runs it, and
returns an Arrow stream. The other modules are its steps:

    readable        hides the rows that the user may not read
    narrowing       leaves out the parts that the statement does not need
    large_values    reads the values that are too large for DuckDB's joins
    raft_log        finds the entries of the members' logs that `raft_log()` needs
    completeness    warns if the history lacks revisions that the statement asks for
"""
