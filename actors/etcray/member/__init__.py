"""One member of the cluster: the consensus core, its disk, its state machine, and the threads between.

What it promises
----------------
- An answer to a gateway means: the command is in the log of a majority, synced, and applied here. A vote or
  an ack leaves only after the sync of the record that covers it.
- Nothing is applied before it is durable *here*: so the tables on disk never run ahead of the log.
- A member whose disk fails, or whose state machine hits something impossible, ends its process rather than
  answer. One whose files are damaged, lost or older than its promises never votes from them again: they go
  into quarantine.
- A member that was removed is not heard any more, and learns that it was removed as soon as it speaks.

How a put passes through
------------------------
A gateway's batch is one log entry, so consensus costs the same for one request as for a thousand::

    gateway --batch--> Driver.propose: the core appends an entry ==append==> follower: step, write, sync
                       the log: one write, synced, in parallel                   |
    gateway <-answers- apply, commit <==================ack======================+

One mutex guards the core (`driver`), and is never held over I/O. Locks, in the order in which they may be
nested: the applier's turn, the driver's mutex, then a peer's lock or the applier's. `Applier.state` (the
state machine), then the lease keeper's lock; neither is ever held together with the driver's mutex. The
event ring's lock is the innermost.

Threads, not an event loop: a commit blocks its thread anyway, and there is no `await` in the middle of a
vote through which a second vote could slip. Besides those that bring messages there are the log writer and
the applier (for what nobody did on the spot), the raft timer, the lease keeper, the flusher (short and
regular: room on the disk, alarms, logs, rows for the tables), and the maintainer (checkpoints, snapshots, the
check of what is stored).

Patience goes by one clock (`etcray.tick_clock`), on which a pause of the whole machine is a single tick: so
the leader stays. Nothing that has to be true depends on it. `leader_log` has why the leader changed,
`event_notes` what else people ask about.

Modules: `member` is a member from outside, `opened` what has files and threads (`owner` to its parts),
`replica` what has neither (a simulation can run it), `recovery` reads the disk, `driver` performs the core's
effects, `peers`, `peer_links`, `envelope` and `exchange` carry messages, `fence` knows whose count, `applier`
applies, `calls` are what gateways ask and `waiters` how a call waits, `reconfiguration` has the rules for
changes of members, `renewals` asks who may renew, `reports` and `alarms` what members say of themselves and
what comes of it (a full disk, a state that differs), `disk_use` what fills a disk, `compactor` when old
revisions go; `cluster_version` when new commands may be used; the leader sees to these by `own_commands`.
`snapshots` brings a lagging member back, `lessor` and `leases` end leases, `event_ring`, `history` and
`watching` have events for watchers, `row_feed` all revisions for the history actor, `backups` makes files of
etcd's, `counts` copies what was counted, `token_table` knows which auth tokens are in use, `api` says what
may be asked, `actor` is the Ray shell, `serving` the table of its methods, `log_reads` serves `raft_log()`.

What it leaves out
------------------
Which process runs where: the supervisor's part. Who may call: that of the network, and Ray's.
"""
