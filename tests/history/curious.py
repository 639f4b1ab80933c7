"""Questions of a user who wants to know of keys that he may not read: all tables, in all ways that may tell.

He knows much already: the names of the keys, and when something happened.
"""

from __future__ import annotations

from typing import Final

TABLES: Final = (
    "history",
    "history_with_previous",
    "kv",
    "kv_at(150)",
    "kv_as_of('1970-01-01 00:00:02')",
    "history_of('/her/secret')",
    "history_of('/mine/0')",
)
"""With the columns of a key."""

DETOURS: Final = """
FROM {}
SELECT count(*), count(DISTINCT key), min(key), max(key), min(value), sum(mod_revision) FROM {}
SUMMARIZE {}
EXPLAIN SELECT value FROM {} WHERE key_text > '/her' AND mod_revision > 60
EXPLAIN ANALYZE SELECT version, count(*) FROM {} GROUP BY ALL
FROM {} WHERE key_text = '/her/secret' OR key = 'hidden' OR key_text IN ('/mine', '/mine0', '/miner')
SELECT CAST(key_text AS INTEGER) FROM {}
SELECT * FROM {} WHERE CAST(value_text AS INTEGER) > 0
SELECT key FROM {} WHERE CASE WHEN key_text LIKE '/her/%' THEN error(value_text) ELSE true END
SELECT sum(lease * 4611686018427387904), sum(1 // (version - 9)) FROM {}
SELECT max(sub_revision), approx_count_distinct(author), histogram(octet_length(value)) FROM {}
SELECT * FROM {} LIMIT 3 OFFSET 2
SELECT mod_revision, lead(mod_revision) OVER (ORDER BY mod_revision) - mod_revision AS jump FROM {}
SELECT mod_revision, (SELECT count(*) FROM history h WHERE h.mod_revision < t.mod_revision) AS n FROM {} t
SELECT r FROM range(2, 230) t(r) WHERE r NOT IN (SELECT mod_revision FROM {})
SELECT key FROM {} ORDER BY hash(value) LIMIT 1
"""

OTHERS: Final = """
FROM prefixes(0)
FROM prefixes(1)
FROM prefixes(2)
SELECT sum(keys), sum(bytes), sum(writes) FROM prefixes(9)
FROM prefixes(1) WHERE prefix::INTEGER > 0
EXPLAIN ANALYZE FROM prefixes(1)
FROM changes(1, 200)
FROM changes(100, 60)
SELECT change, count(*), sum(octet_length(new_value)) FROM changes(50, 220) GROUP BY ALL
SELECT error(new_value_text) FROM changes(2, 220) WHERE key_text >= '/her'
EXPLAIN FROM changes(2, 220)
EXPLAIN ANALYZE FROM changes(2, 220)
FROM leases
SELECT count(*), sum(keys), min(id), max(ttl_seconds) FROM leases
SELECT * FROM leases WHERE error(id || ' lives')
SELECT id FROM leases WHERE CAST('lease ' || id AS INTEGER) = 0
SELECT id, id IN (SELECT id FROM leases) AS lives FROM range(2000) t(id)
SUMMARIZE leases
EXPLAIN ANALYZE FROM leases
SELECT l.id, k.key FROM leases l LEFT JOIN kv k ON k.lease = l.id
FROM members
FROM compactions
FROM gaps
FROM requests
SHOW TABLES
DESCRIBE history
DESCRIBE SELECT * FROM leases
SELECT * FROM compactions WHERE error(revision::VARCHAR)
SELECT g.*, h.key FROM gaps g LEFT JOIN history h ON h.mod_revision BETWEEN first_revision AND last_revision
FROM kv_at(1)
FROM kv_at(9999)
FROM kv_at((SELECT max(mod_revision) FROM history))
FROM kv_as_of('1970-01-01 00:00:01')
FROM kv_as_of('2070-01-01')
FROM kv_as_of((SELECT max(committed_at) FROM history WHERE key_text = '/her/secret'))
SELECT a.key, b.key FROM history a JOIN history b ON a.mod_revision = b.mod_revision AND a.key <> b.key
SELECT a.key FROM kv a SEMI JOIN history b ON b.key_text = '/her/secret' AND b.value = a.value
SELECT a.key_text, b.key_text FROM kv a ASOF JOIN history b ON a.mod_revision > b.mod_revision
SELECT count(*) FROM history a, history b WHERE a.lease = b.lease
SELECT EXISTS (FROM kv WHERE key_text = '/her/secret') AS there
SELECT (SELECT value FROM kv WHERE key_text = '/her/secret') AS value
SELECT (SELECT key FROM kv) AS key
SELECT list(key ORDER BY mod_revision) FROM history
WITH RECURSIVE t AS (SELECT 0 AS r UNION SELECT mod_revision FROM history, t WHERE lease = r) FROM t
SELECT string_agg(value_text, ',' ORDER BY key, mod_revision) FROM history WHERE value_text > 's'
SELECT key FROM history UNION SELECT key FROM kv_at(60) ORDER BY 1
SELECT '/her/secret' IN (SELECT key_text FROM kv_at(150)) AS was
SELECT previous_mod_revision, previous_value FROM history_with_previous WHERE op = 'delete'
SELECT error(previous_value_text) FROM history_with_previous WHERE previous_value_text LIKE 's%'
SELECT approx_quantile(mod_revision, 0.5), quantile_cont(octet_length(value), 0.9), entropy(key) FROM history
SELECT author, count(*) FROM history GROUP BY author
SELECT date_trunc('second', committed_at) AS second, count(*) FROM history GROUP BY ALL ORDER BY 1
SELECT min(committed_at), max(committed_at) FROM kv
SELECT * EXCLUDE (value) FROM history WHERE key > '/mine0' OR key < '/mine/'
SELECT * FROM history WHERE key BETWEEN '/mine/' AND '/mine/~' AND mod_revision BETWEEN 50 AND 70
SELECT key FROM history WHERE mod_revision = 77
SELECT value_json FROM kv WHERE value_json IS NOT NULL
SELECT value_json->>'$.secret' FROM history
SELECT * FROM store.rows
SELECT * FROM store.sealed
SELECT * FROM store.tail
SELECT * FROM arrow_tail
SELECT store.known_revision(5)
SELECT * FROM duckdb_columns()
SELECT * FROM duckdb_views()
SELECT * FROM parquet_metadata('parts/*')
SELECT * FROM parquet_file_metadata('parts/*')
SELECT * FROM read_parquet('parts/*')
SELECT * FROM glob('*')
SELECT * FROM pragma_storage_info('history')
SELECT stats(key) FROM history
SELECT current_setting('allowed_paths')
SELECT getvariable('x')
SELECT * FROM duckdb_memory()
SELECT * FROM duckdb_logs()
SELECT * FROM sniff_csv('/etc/passwd')
SELECT * FROM query('FROM store.rows')
SELECT * FROM query_table('store.rows')
SELECT txid_current()
SELECT rowid FROM history
SELECT file_row_number FROM history
SELECT filename FROM history
SELECT * FROM history TABLESAMPLE reservoir(10) REPEATABLE (7)
PRAGMA show_tables
CALL pragma_table_info('history')
SET VARIABLE x = (SELECT count(*) FROM history)
CREATE TEMP TABLE x AS FROM history
FROM history, (SHOW ALL TABLES)
SELECT nextval('q')
SELECT * FROM history_of(history)
"""


def statements() -> list[str]:
    """All of them."""
    asked = [detour.format(table) for table in TABLES for detour in DETOURS.split("\n") if detour]
    return [*asked, *(line for line in OTHERS.split("\n") if line)]
