"""One member of the cluster: the Raft core, its disk, its state machine, and the threads that connect them.

Guarantees:

- A response to a gateway means that the command is fsynced on a quorum and applied here. A vote or an
  acknowledgement is sent only after the fsync of the record that covers it.
- Nothing is applied before it is durable *here*, so the tables on disk never run ahead of the log.
- If the disk fails or the state machine hits a broken invariant, the process exits instead of responding. A
  member whose files are damaged, lost or rolled back is quarantined and never votes with them again.
- Any other error in a call fails that call, and is logged as `request_failed`.
- Messages from a removed member are ignored, and it is told of its removal when it next sends one.

`actor` is the Ray shell. `member` has the table that routes each kind of call to the part that answers it.
`opened` creates those parts and their threads, on the tables and the log (`storage`) that `recovery` opens.
The parts report their progress through `work`. `stalls` decides whether one has stopped, and `watchdog` then
takes the member out of service. `outcome_ring` remembers which command made which revision.
`cluster_time` keeps the time with which a leader dates entries.

    consensus/    the path of a put, from the gateway's call to its answer; start here
    relay/        merges the calls of many gateways into few calls to the leader
    reads/        responses whose values are on disk, or too large for one reply
    leases/       lease expiry and renewal; auth token lifetimes
    feeds/        events for watchers; revisions for the history
    snapshots/    snapshots for lagging members, and in etcd's format for clients
    maintenance/  the background threads; alarms, auto-compaction, and the removal of erased values

A member uses threads, not an event loop: a commit blocks anyway, and no `await` can let a second vote
interleave with the first.

    transport threads  deliver calls and messages; write the log and apply inline when that is quick
    log writer         writes the records that were not written inline
    applier            applies the entries that were not applied inline
    Raft timer         elections and heartbeats
    lease thread       proposes lease expiries and checkpoints
    relay threads      send merged calls to the leader; only in a cluster with many gateways
    flusher            short periodic jobs: flushes, free space, alarms, event logs
    maintainer         long jobs: table rewrites, checkpoints, snapshots, scrubbing
    watchdog           checks that all of these make progress

Shared state, and what guards it:

    the Raft core                the driver's mutex; the only I/O under it is a read of log entries that
                                 have left the core's cache
    the state machine            `Applier.state`; a few properties say that they need no lock. A read
                                 resets its own temporary state before it releases the lock
    which machine, which tables  replaced together by `MemberStorage.install` on the maintainer, under the
                                 flush lock and `Applier.state`
    the tables, the log          their own locks; any thread may flush or read
    flush and scrub schedules    see the attributes of `MemberStorage`
    held answers, events, peers  a lock each, or replaced as a whole
    calls waiting to be merged   a lock for each queue
    settings, free bytes         replaced as a whole
    counters for metrics         nothing: an update may be lost

Lock order: the applier's turn, the flush lock, the driver's mutex, then a peer's lock, a relay's lock or the
applier's queue lock. `Applier.state` comes after the flush lock and before the lease lock; neither of those
two is ever held together with the driver's mutex. The event ring's lock is the innermost.

Timeouts use `etcray.support.tick_clock`, which counts a pause of the whole machine as one tick, so a pause
causes no election. Safety never depends on it. The supervisor places members, and the transport authenticates
callers.
"""
