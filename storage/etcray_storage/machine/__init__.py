"""The replicated state machine: the state that all members derive from the log.

Guarantees
----------
Every member applies the same entries in the same order, and so has the same state, gives the same responses
and writes the same rows to its tables. These rules keep apply deterministic:

- No clock is read: an entry carries the time at which the leader proposed it (`clock`). Nothing is random,
  and no result depends on the iteration order of a set.
- A command that fails changes nothing: all checks come first, and writes cannot fail.
- Any bytes from a client produce a response, which may be an error. An exception would stop every member at
  the same entry, on every restart. So apply repeats the gateways' static checks.
- Any other failure leaves `apply` as an exception and ends the process, rather than continuing with a state
  that may have diverged.

Design
------
`machine.StateMachine.apply` decodes an entry into batches, asks `sessions` whether each batch is new, and
passes its commands to `handlers`: `operations`, `txn`, `counters` and `rate_limits` on the `mvcc` store,
`leases`, `alarms`, `members`, `auth`, `quotas`, `control` and `version`. `validate` has the stateless request
checks, which the gateways share, and `budget` limits what one command may read or delete. `queue_space`
refuses the producers of queues before the store is full, and lets their workers go on when it is.

Permissions are checked when a command is applied or a read is served (`access`, `key_set`), so a permission
change takes effect for all clients at one log index.

Common commands have fast paths: plain puts reach the store a batch at a time (`Store.put_plain`), and `plain`
and `plain_apply` run most transactions without protobuf objects. The general path gives the same results.
Both ask `lease_compares` before they look at each key of a range.

`read` serves from the same state without a log entry; ReadIndex has already established that it is fresh.
Responses are bytes without the response header, which is prepended later.

Exactly once: a batch is identified by session and sequence number, and its response is part of the state
(`sessions`), so a gateway can retry after a leader change. The leader's own proposals use session 0 and are
not deduplicated, because they are idempotent.

The machine writes nothing: `take_flush` returns the changes and `restore` loads them. It asks its reader for
values that are not cached, and `needs` lets a member read those ahead. `state_hash` is a rolling hash of all
that was applied, which members compare to detect divergence. `find_difference` compares memory with rows.
`outcomes` say which command of the last entry made which revision.

A membership change is an entry of its own kind with one change, and takes effect when it is applied. Rules
that follow from the member list are checked here; the leader checks the others before it proposes.

Out of scope
------------
The leader decides when a lease expires and when a disk is full; both arrive as commands. Gateways verify
passwords and tokens. etcd's quirks are documented where they are implemented. Three rules are stricter than
etcd's: one in `validate` (no key changes twice in a transaction), and two in `auth` and `access`.

Adding a command
----------------
Add its messages to `proto/rpc.proto`, a `CommandKind` to `commands`, and a row to `handlers`. Give it a new
cluster version in `versions`, so that it stays out of the log until all members know it. A client's RPC also
needs a row in `etcray.protocol.rpcs`, from which the JSON route and the audit log follow, and a handler in
`etcray.gateway.services`. A new call from gateways to members needs a `Kind` in `etcray.protocol.methods`,
and a route in `etcray.member.member`.
"""
