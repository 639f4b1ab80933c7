"""One member of the cluster: the Raft core, its disk, its state machine, and the threads that connect them.

Guarantees
----------
- A response to a gateway means that the command is fsynced on a quorum and applied here. A vote or an
  acknowledgement is sent only after the fsync of the record that covers it.
- Nothing is applied before it is durable *here*: so the tables on disk never run ahead of the log.
- If the disk fails or the state machine hits a broken invariant, the process exits instead of responding. A
  member whose files are damaged, lost or rolled back is quarantined and never votes with them again.
- Any other error in a call that only reads fails that call, and is logged as `request_failed`.
- Messages from a removed member are ignored, and it is told of its removal when it next sends one.

The path of a put
-----------------
A gateway's batch is one log entry, so consensus costs the same for one request as for a thousand::

    gateway --batch--> Driver.propose: the core appends an entry ==append==> follower: step, write, fsync
                       the log: one write and fsync, in parallel                 |
    gateway <-answers- apply, commit <==================ack======================+

One mutex guards the core (`driver`), and is never held during I/O. Lock order: the applier's turn, the
driver's mutex, then a peer's lock or the applier's. `Applier.state` (the state machine), then the lease
keeper's lock; neither is ever held together with the driver's mutex. The event ring's lock is the innermost.

A member uses threads, not an event loop: a commit blocks anyway, and no `await` can let a second vote
interleave with the first. Besides those that deliver messages there are the log writer and the applier (for
work not done inline), the Raft timer, the lease keeper, the flusher (short periodic jobs: free space, alarms,
logs, table flushes), and the maintainer (checkpoints, snapshots, scrubbing).

What the threads share, and what guards it:

    the core                     the driver's mutex
    the state machine            `Applier.state`; a few properties say that they need no lock. What a read
                                 sets in it for itself ends with that read, under the same lock
    which machine, which tables  replaced together by the maintainer, under `flushing` and `Applier.state`
    the tables, the log          their own locks (`mvcc.tables`, `log.log`); any thread may flush or read
    held answers, events, peers  a lock each, or replaced as a whole
    counters for metrics         nothing: an update may be lost

Timeouts use `etcray.support.tick_clock`, which counts a pause of the whole machine as one tick, so a pause
causes no election. Safety never depends on it. `leader_log` records leader changes, and `event_notes` other
events.

Modules (placing members is the supervisor's job, and authenticating callers the transport's):
- Structure: `member` has the member methods, `opened` owns files and threads (`owner` is its interface to its
  parts), `replica` is the part without either, which the simulation runs. `recovery` opens the disk, `actor`
  is the Ray shell.
- Consensus: `driver` performs the core's effects; `peers`, `peer_links` and `exchange` carry
  messages, and `fence` drops stale ones. `reconfiguration` checks membership changes, `snapshot_sender` and
  `snapshot_installer` catch up a lagging member, and `applier` applies entries.
- Requests: `calls` serves proposals and reads, and `values` reads uncached values. `answers` bounds a reply,
  `held_answers` keeps large ones, and `range_reader` reads a range in slices. `lessor` and `leases` expire
  leases, `renewals` authorizes keep-alives, `token_table` tracks auth tokens in use. `event_ring`, `history`
  and `watching` feed watchers, `row_feed` the history actor, `log_reads` serves `raft_log()`, and `backups`
  writes etcd snapshots.
- Maintenance: `reports` and `alarms` detect full disks and divergence, `disk_use` says what fills a disk,
  `compactor` schedules compactions, and `cluster_version` gates new commands; the leader proposes these as
  `own_commands`. `counts` has the metrics.
"""
