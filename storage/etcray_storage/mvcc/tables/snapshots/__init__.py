"""Snapshots of the tables.

`snapshot_stream` catches up a lagging member. `snapshot` is the same content as a file, for `snapshot save`
and for earlier cluster versions: `export` writes it, and `install` loads it.
"""
