"""Raft consensus, as a pure function of messages and time.

Guarantees
    Every member applies the same entries in the same order. An entry that any member was given to apply
    is durable on a quorum, and is never lost while a majority of the disks survives. A read that
    `read_index` confirms sees everything that was applied anywhere before it began. While a quorum is
    running and connected, a leader is elected and makes progress. After repeated timeouts the election
    timeout backs off (config.py), so that an entry may take several times as long to reach a follower.
    No member, voter or not, names a leader from which it has not heard for its election timeout.

Usage
    `Raft` (raft.py) does nothing by itself. A driver passes it each event, with the time:

        step(message)  tick()  propose(data, kind)  read_index()  transfer_leadership(to)
        leader_suspected(member, why)  stable_to(index, term)  membership_applied(index, membership)
        snapshot_installed(meta)  snapshot_sent(...)  log_compacted_to(index)

    and then, while `has_ready()`, performs the effects that `ready()` returns. Each field of `Ready` says
    when it may be acted on. Disk writes are asynchronous: the next `Ready` may be taken while earlier
    records are still being written, and `stable_to` reports them one by one. The core holds no lock,
    starts no thread, reads no clock, and draws random numbers only from the generator it is given, so
    the same calls always have the same effects. The tests and the simulator rely on that.

Modules
    messages.py     messages between members
    well_formed.py  validation; malformed messages are ignored
    ready.py        effects for the driver, and status
    events.py       decisions, for those who watch: campaigns, votes, roles, truncations, snapshots
    raft.py         the entry point: message dispatch and assembly of `Ready`
    state.py        a member's state; changes of term, vote and role
    election.py     pre-vote and vote                                  paper 5.2, 5.4.1; thesis 9.6
    follower.py     appending a leader's entries; snapshots            paper 5.3, 7
    leader.py       replication, commit, reads, check-quorum           paper 5.3, 5.4.2; thesis 6.2, 6.4
    preferred.py    which followers are sent an entry first
    own_disk.py     a leader whose disk lags its followers steps down
    membership.py   membership changes, and why they are safe          thesis 4
    transfer.py     leadership transfer; removal of a leader           thesis 3.10, 4.2.2
    progress.py     the leader's view of one peer: probe, replicate, snapshot
    read_index.py   ReadIndex confirmation rounds                      thesis 6.4
                    (a gateway may confirm a read itself: `Raft.checked_read_index`)
    log.py          log bounds, the newest entries in memory, delayed write completions
    quorum.py       quorum arithmetic; config.py: timeouts; errors.py: rejections

Out of scope
    Joint consensus: members change one at a time. Judging a membership change: whether it would break the
    live quorum, or promote a lagging learner, is checked before it is proposed. Lease-based reads, which
    would trust clocks. Sending snapshots: the core decides to whom and when, and the driver transfers them.
    Authenticating senders, which the driver does.

Sources: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm (Extended
Version)", 2014, called the paper; Ongaro, "Consensus: Bridging Theory and Practice", 2014, called the
thesis.
"""
