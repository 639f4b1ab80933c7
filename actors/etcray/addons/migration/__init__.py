"""`etcray migrate`: copy a running etcd (the source) to a cluster (the target), follow it, and verify.

What it promises
----------------
- A report that clients can be moved follows a comparison of all keys, values and leases at one revision of
  the source, which has not changed since.
- The target's revision, and the mod_revision of each key, are at least the source's. They are equal unless
  the target was already ahead or a revision did not fit into one request; then the target is compacted, so
  that a watcher gets an error instead of repeated events.
- Compaction and restarts of the source, and lost answers of the target, do not end a migration.
- A write to the target by anyone else ends it, and is not overwritten.

How it works
------------
Both sides are used through the etcd API only, so the target needs no special command.

1. Copy. The source at one revision is compared with the target, page by page. The differences go to a
   temporary file, and are then written in the order of their revisions, each at its original revision.
   Revisions in between are filled with writes to a marker key, which the last transaction deletes.
2. Follow. Each revision from a watch on the source becomes one transaction at the target. If the source has
   compacted the next revision, or a new watch would be too far behind (see `etcray.addons.source`),
   step 1 runs again.
3. Verify: once at the start, then whenever the source has changed and become idle.

No state is kept between runs: a new run finds out by comparison where to continue.

    writer     transactions at the target, each applied once
    leases     the target's leases: granted, renewed and revoked as at the source
    migrator   the three steps

Reading, comparing and sorting are in `etcray.addons.source`.

What it leaves out
------------------
Users and roles. The `version` of a key that is copied rather than followed, and the remaining time of a
lease, cannot be set through the API. Raising the revision costs one write per revision, so a source that is
far ahead needs a target that starts from its snapshot.
"""

from typing import Final

REVISION_GAP_MAX: Final = 1_000_000
"""By default, a copy raises the target's revision by at most this much."""
