"""The DuckDB tables: their layout, flushes, lookups and rewrites."""
