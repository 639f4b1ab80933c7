"""The on-disk half of MVCC: DuckDB tables with a row for each revision. Start with `tables`.

- Format: `schema` has the SQL, and `layout` the compression.
- Files: `generations`, `table_file` and `current_file` decide which file is current while another is built.
- Writes: flushes are `staged` first. `space` counts live bytes, and `rewrite` drops compacted rows.
- Reads: `loading` at start, `lookup` for single rows, `events` for watchers, and `feed` for the history.
  `pieces` bounds their memory.
- Checks: `kv_hash` serves HashKV, and `verification` scrubs the file.
- Snapshots: `snapshots` sends, exports and installs the tables.
"""
