"""Incremental backups of the history, and point-in-time restore from them.

Guarantees
----------
- A backup holds every revision that the history had when it was made, so a cluster can be restored to any of
  them. Revisions that the history had already dropped are listed as gaps, or for some prefixes as horizons.
- A backup is atomic: its manifest is written last. An interrupted backup is discarded, and the
  next one removes its files.
- Checksums are verified before a part is restored. A new backup verifies the checksums or the sizes of the
  parts that it reuses, and a schedule verifies each checksum once a week. Damage is always reported. A
  restore that would lose newer data because of it needs the user's consent.
- A store that cannot be reached is an error, never empty or damaged.
- A backup counts only once the code that chooses one for a restore has found it, with all its parts.
- Retention never removes revisions that the running cluster lacks.
- A location that has lost what the cluster wrote is reported, and is not taken for a new one.
- A superseded cluster cannot damage the backups of its successor.
- Only files that etcray wrote are removed or replaced. The directory may hold anything else.

Layout
------
    LOCK                               held while a backup is written; not in an object store
    backup-00000012.json               the manifest of one backup, with a checksum of its own
    parts/00000009-2-131073.parquet    rows of the history, in the format of its own parts
    parts/00000012-0-140000.parquet    the current values of redacted keys, which the history does not have
    etcray-files.json                  the files that etcray may remove; not needed for a restore
    etcray-heartbeat.json              rewritten every few seconds while the location's cluster runs
    etcray-nodes.json                  the Ray nodes that have that cluster's data
    generation-00000002-CLUSTERID/     the same files, of a cluster that took over the location

Backups share parts. Sealed parts of the history are copied unchanged, once, and its tail becomes one more
part. A part is removed when no backup needs it any more.

Modules
-------
    location      the steps of every backup, from the listing to retention; start here
    writing       adds one backup; `retention` removes old ones
    divergence    compares a backup with the cluster's history
    receipts      remembers what each location had
    generations   decides which cluster owns a location
    heartbeat     shows that this cluster still runs
    nodes         records where its data is
    verifying     finds damage in the parts that backups reuse
    overview      summarizes a location for a start
    manifests     reads and verifies backups; `inventory` records which files etcray wrote
    directories   hides the difference between a file system and an object store
    choosing      finds the backup for a point in time
    restoring     builds the tables and the history of a new cluster; `erased` reads rows without values
"""

from __future__ import annotations

from typing import NamedTuple


class Point(NamedTuple):
    """The time or the revision to restore. With neither, the end of the newest backup."""

    time_ms: int | None = None
    revision: int | None = None
