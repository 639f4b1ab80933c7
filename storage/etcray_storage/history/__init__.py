"""The history store: a copy of the revisions that outlives compaction. `etcray_storage.query` reads it.

Guarantees
----------
- The store is complete from its first known state up to its *position*, except for *gaps*, which it lists. A
  batch of rows and the position that it reaches are stored atomically; a repeated batch changes nothing.
- It may lose its newest rows (power loss, a damaged part), but never loses earlier ones without reporting a
  gap. None of the cluster's guarantees depends on it.
- A request to remove values (`erasures`) is carried out (`erasing`) despite crashes and refetched rows.
- Retention keeps the state of each key from its *horizon* on (`horizons`), and drops all other rows from the
  files. It records the horizons in the same step. `prefix_gaps` turns them into the gaps of each key.
- A snapshot never changes, and its files stay until it is released.

On disk
-------
    LOCK                                 held by the process that has the store open
    manifest.json                        lists the valid files; checksummed, and replaced by rename
    tail-00000007.rows                   batches not yet in a part, each with the position that it reaches
    parts/00000003-2-131073.parquet      rows of revisions 2 to 131073, sorted by key, mode 0400
    parts/00000007-0.keys                temporary, while a base is being built
    uptime.json                          when this copy ran: see `uptime`
    spill/0/                             temporary files of a running query: see `spill`
    requests/                            the audit log, if enabled: see `requests`

New rows go to the tail. When it is large enough it becomes a part, atomically: 1. The part is written,
fsynced and renamed. 2. A new tail is created, holding the position. 3. The manifest is replaced. 4. The old
tail is removed. Unlisted files are removed at the next start. `base` restarts the store after a gap. Arrow
writes all files, and `merge` reads several parts at once in bounded memory. `rows` has the columns. `imports`
finds the revisions that a migration wrote, whose states its source never had. `digests` summarizes Kubernetes
objects. `growth` predicts the size, and `space` estimates each prefix's share of it.

Between copies of the history, `copying` decides and `receiving` moves parts; `removal` deletes a copy. Full
parts are not merged, so a query about one key reads each of them. A damaged part and all later ones are
dropped and fetched again; whatever neither the members nor another copy have by then becomes a gap.

Retention
---------
`retention` decides, `dropping` acts, and `pruning` does so on request. Like `erasing`, they replace parts
through `rewriting`, and the new ones take effect with the manifest.

A limit advances in steps of a tenth of itself; an age, at least once a day. A step writes only the parts that
lose a row, and only the rows that stay in them:

- A full part that a horizon passes is written once for each step that ends in it, and once more when the
  horizon leaves it. A history smaller than one part is written once per step.
- An older part is written again only if it holds a value that was current at the last horizon, and is not at
  the new one. At worst a step writes all such parts. That is the state of the keys, and the rows of longer
  retentions that share their files.
- Small neighbours are merged like the digits of a counter, so a row is written a logarithmic number of times
  until its part is full.
"""

from etcray_storage.history.base import BaseBuilder
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import Compaction, Gap, HistoryBatch, SideTables
from etcray_storage.history.store import HistoryStore, Snapshot, StoreStatus

__all__ = [
    "BaseBuilder",
    "Compaction",
    "Gap",
    "HistoryBatch",
    "HistoryStore",
    "Retention",
    "SideTables",
    "Snapshot",
    "StoreStatus",
]
