"""The storage's share of the optional parts in `etcray.addons`. Only `query_worker` imports it here.

`postgres` is the SQL dialect of the PostgreSQL port.
"""
