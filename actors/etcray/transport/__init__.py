"""How members, gateways and the history exchange messages: one protocol, three transports.

A member serves one table of methods (`link.Service`), each from a request's bytes to a reply, and receives
envelopes of Raft messages. A caller has a `link` to each member, which the transport creates. `selection`
chooses the cluster's transport. A copy of the history serves its calls in the same way; `history_calls` finds
its address.

    ray       actor calls: the default. No port beside Ray's; Ray's TLS and token settings apply
    direct    sockets between the actors: a third of the latency, but ports of its own
    memory    function calls, for tests and the simulation

Every transport may lose a message, and fail a call that has run. None retries, and all bound their queues. A
restarted member has a higher incarnation (`protocol.envelope`), so its former process is ignored.

`calls` has all of the logic, and says how it saves calls: a batch of writes takes one from the gateway to
the leader, and one to each follower that a quorum needs (`raft.preferred`). `ray` and `memory` only make a
call. The simulation runs on `calls`. `large_replies` keeps Ray's calls out of its object store.
`reachability` holds them back during a network cut.
`addresses` keeps the name under which a socket address is pickled.
"""
