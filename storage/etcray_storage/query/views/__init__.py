"""The tables and functions that a query sees, as SQL views and macros over the history's parts and tail.

`schema` lists them all, and returns the statements that define those that a query names. `json_paths`,
`kubernetes_view`, `lock_view`, `attempt_view` and `change_log` hold its longer definitions. `prefix_macros`
tells them which revisions and keys they cannot see. `exported` defines the same
tables in a stock DuckDB, over an export. `value_lookup` keeps large values out of their joins and sorts,
and `masked_columns` masks Kubernetes Secrets in them.
"""
