"""Copying another etcd, the *source*: `etcray up --follow`, and the parts that `etcray migrate` shares.

Guarantees of a follower
------------------------
- It only reads the source: ranges and watches.
- The copy has the source's revisions and versions. Each state of the copy is one that the source had at that
  revision, except while the key `plan.MARKER` exists. The history reports those revisions as a gap.
- It keeps no state of its own, and each command names the revision that it continues. So it may be killed at
  any time, and two followers of one copy do no harm.
- A source whose past differs from the copy's is never followed. That finding is replicated, because a later
  compaction of the source could hide the difference.

Design
------
`follower` runs in sessions, one for each connection to the source. A session checks the source's cluster ID,
replays the last revisions to compare them with the copy, and then turns the watch's events into commands
(`etcray_storage.machine.source`). If the source has compacted revisions that the copy lacks, the session
first compares all keys and writes the differences, each at its own revision.

    plan       differences between two stores, and their division into transactions or commands (pure)
    store      an etcd behind a client: retries, paged reads, one watch connection
    spool      the temporary file that sorts changes by revision
    follower   the sessions, and the lag

The active history actor runs the follower (`etcray.history.source`).
"""
