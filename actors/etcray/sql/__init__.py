"""Converts SQL results from Arrow, their wire format, to the formats that programs and people read.

- `parameters`: the other direction, from Python values to the parameters of a query.
- `export`: keeps a copy of the history in a directory, whose layout `export_files` has.
- `values`: Python values, without losing digits, time zones or nanoseconds.
- `columns`: text for whole columns at once, shared by `files`, `json_answers` and the PostgreSQL port.
- `frames`: pandas, polars and Parquet, which have fewer types.
- `files`: JSON lines, CSV, Parquet and Arrow, for `etcray sql --format` and `POST /sql`.
- `json_answers`: the default JSON response of `POST /sql`.
"""
