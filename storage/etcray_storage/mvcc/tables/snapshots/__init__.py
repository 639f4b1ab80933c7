"""Snapshots of the tables.

`snapshot_stream` catches up a lagging member. `snapshot` is the same content as a file, which `export`
writes for `snapshot save`.
"""
