"""The processes that run queries, so that a query can be killed and cannot harm the history's process.

In the parent, `pool` assigns queries and enforces their timeouts, and `worker_process` is its handle of one
child. The child runs `worker`, which applies `confinement` before it reads any SQL.
"""
