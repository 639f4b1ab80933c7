"""The path of a put through a member, and the Raft plumbing around it.

A gateway's batch is one log entry, so consensus costs the same for one request as for a thousand. Under load,
the batches of several gateways share one (`group_commit`), and large batches wait their turn (`admission`).

1. `calls.Calls.propose` checks the batch, registers for its answers, and calls the driver.
2. `driver.Driver.propose` has the Raft core append an entry. It queues a record for the log writer, and
   appends in the followers' outboxes (`peers`).
3. Releasing the driver's mutex sends the appends. Meanwhile the same thread writes and syncs the leader's
   log, in `Driver.write_and_apply`.
4. On a follower, `exchange.Exchange.receive` passes the envelope through `fence` to `Driver.step`, and calls
   `write_and_apply`. `Driver._synced` sends the ack once the record is durable.
5. The ack reaches the leader's `Driver.step` the same way. With a quorum, the core commits the entry. This
   thread does not write the leader's log: `exchange` says why.
6. `write_and_apply` has the `applier` apply it, which wakes the call of step 1. That call replies.

`raft_config` configures the core.
`reconfiguration` checks membership changes, `cluster_version` knows which version all members support, and
`refusals` keeps newer commands, and a superseded cluster's writes, out of the log. `internal_commands`
proposes the leader's own commands, `load` measures its calls, and `leader_log` keeps Raft's events.
"""
