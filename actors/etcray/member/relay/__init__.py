"""Merges the calls of many gateways into few calls to the leader.

A call costs the leader about as much as fifty commands. So in a cluster with many gateways, each gateway
sends its batches to a follower (`gateway.dispatch.relays`), which has one call of each kind in flight:

    proposals   The batches go to the leader unchanged, and become one log entry. Each keeps its session and
                sequence, so it is applied once however many relays forward it.
    reads       The relay asks the leader only for a read index, waits until it has applied that index, and
                answers from its own state. A read joins only a call that is sent after the read arrived.
                That call has the relay's term, so the leader of three voters needs no ReadIndex round.
    renewals    The leases of all calls are renewed in one call, each with its own credentials.

Permissions are checked by the state machine, as they are without a relay. A relay stores nothing, and its
timers only decide when to send and when to give up.

While there is no leader, calls wait at the relay, which learns of the next leader before any gateway does.
That leader therefore gets one call of each kind from each relay, instead of one from each gateway.

`consensus.merging` decides when to send. `relay` has the threads and the three kinds of calls. The
leader's side is in `consensus.calls`.
"""
