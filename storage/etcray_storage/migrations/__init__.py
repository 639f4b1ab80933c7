"""Converts what earlier releases stored, so that the rest of etcray knows one format.

`directory.migrate` runs under the lock of a member's directory, before its tables and log are opened: at a
member's start, and in the offline recovery of a lost quorum. An inspection that must not write converts a
copy.

- `blob_segments`: log segments that hold each row as one BLOB.
- `value_sizes`: tables that lack the sizes of their values.
- `false_quarantine`: a quarantine for a file that was only unavailable. It is lifted before the directory is
  opened, since a quarantined one is refused.
- `cluster_file`: old forms of `cluster.json`, which are converted whenever the file is read.

Every conversion follows these rules:

1. A crash or a full disk at any step leaves a directory with the same content, and the next run continues.
2. The result is a directory that the previous release opens, so that an upgrade can be rolled back.
3. Damage is reported, never repaired or hidden.

Afterwards `identity.json` records `is_migrated`, and later starts look at no file. Every earlier release
rewrites `identity.json` without that field before it writes anything else. So after a rollback, the next
upgrade converts again.

Snapshots and restores need no conversion: they carry rows, from which the recipient builds new tables.

Some old formats keep their readers in the main path. Log entries are replayed by the rules of their cluster
version, or members would diverge. Backups, exports and the history's files are immutable, and may be
read-only. Tables with compressed values could exceed their quota if they were decompressed.

This file imports nothing, because `cluster_file` is used by processes that must not load DuckDB.
"""
