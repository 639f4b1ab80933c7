"""Copying another etcd, the *source*: `etcray up --follow`, and the parts that `etcray migrate` shares.

Guarantees of a syncer
------------------------
- It only reads the source, in time linear in the source's data, unless the user chooses `CatchUp.WATCH`.
- The copy has the source's revisions and versions. Each state of the copy is one that the source had at that
  revision, except while the key `plan.MARKER` exists. Members then refuse clients' reads, and the history
  reports those revisions as a gap.
- Dropped values are replaced where `store` and `snapshot` decode them. Before that they are only in memory,
  or in a `spool.PrivateFile`.
- It keeps no state of its own, and each command names the revision that it continues. So it may be killed at
  any time, and two syncers of one copy do no harm.
- A source whose past differs from the copy's is never followed. That finding is replicated, because a later
  compaction of the source could hide the difference.

Design
------
`syncer` runs in sessions, one for each connection to the source. A session checks the source's cluster ID,
replays the last revisions to compare them with the copy, and then turns the watch's events into commands
(`etcray_storage.machine.source`). If the source has compacted revisions that the copy lacks, the session
first compares all keys and writes the differences, each at its own revision.

For each 1,000 revisions that etcd sends to a watch that is behind, it decodes all later ones, and no write is
applied meanwhile. So a watch never starts more than `BACKLOG_REVISIONS_MAX` back, and never falls behind at
the source: it is opened before any slow step, and its events wait here. A longer backlog is taken from the
source's snapshot, or skipped.

    plan       differences between two stores, and their division into transactions or commands (pure)
    store      an etcd behind a client: retries, paged reads, one watch connection
    snapshot   the keys and events in a snapshot of the source
    spool      temporary files
    syncer     the sessions, and the lag
    thread     runs the syncer in the active history actor

In the code, everything about this feature is named after the source, and what is written to is the *target*.
"Follow" is only the word of the option and of the status, because Raft has followers too.
"""

from typing import Final

BACKLOG_REVISIONS_MAX: Final = 5_000
"""With values of 7 kB, a watch from this far back holds up the source's writes for about 0.3 s."""
