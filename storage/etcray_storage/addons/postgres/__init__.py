"""Makes DuckDB answer the statements of the PostgreSQL port as PostgreSQL would.

`dialect` translates a statement to DuckDB's spellings, `inference` finds the types of its parameters, and
`semantics` gives it PostgreSQL's meaning. `catalog` defines pg_catalog and information_schema. `types` maps
DuckDB's types to PostgreSQL's. `adapter` hands all this to the sandbox.

The wire protocol is not here: gateways implement it.
"""
