"""Searches the history's changes in bounded memory, for `change_log` and `kubernetes_history`.

A join of each value with its previous one would hold them all. So this package reads the parts with Arrow,
filters by the stored digests (`history.digests`), and reads only the values of the changes that are shown.

    sources    reads the rows that the user may see, their digests, and single values
    pieces     cuts a range into pieces, and pairs each change with the key's previous row
    filters    the filters on namespaces, kinds and managers, and the names that the history has
    search     `change_log`: counts what is hidden, and compares the values of the rest
    limited    finds the rows that a `kubernetes_history` with ORDER BY and LIMIT returns

`field_changes` compares two values field by field. Gateways and commands use it too.
"""
