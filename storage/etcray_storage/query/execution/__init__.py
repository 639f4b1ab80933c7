"""Runs one query inside a worker, and builds its answer.

`sandbox` has the statement checked, and then takes three steps:

1. Gather. `gathering` runs small queries about the statement. With them, `narrowing` finds the parts that
   the statement needs, and `completeness` the revisions that it asks for and the history lacks.
2. Decide. `deciding` chooses what the statement runs on, and its warnings. `wording` has the sentences.
3. Act. `instances` defines the views in a new DuckDB instance, and `results` writes the Arrow stream.

    constants       evaluates the bounds on times
    readable        hides the rows that the user may not read
    secrets         masks the values of Kubernetes Secrets
    large_values    reads the values that are too large for DuckDB's joins
    raft_log        finds the entries of the members' logs that `raft_log()` needs
    log_commands    decodes those entries for `raft_commands()`
"""
