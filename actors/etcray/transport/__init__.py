"""How members, gateways and the history exchange messages: one protocol, three carriers.

A member serves one table of methods (`member.member.Serving`), each from bytes to bytes, and takes envelopes
of Raft messages. Whoever talks to it has a `link`, which a carrier makes; `carriers` chooses that for a
cluster.

    ray       actor calls: the default. No port beside Ray's; Ray's TLS and token settings apply
    direct    sockets between the actors: a third of the latency, but ports of its own
    memory    function calls, for tests and the simulation

Every carrier may lose a message, and fail a call that has run. None retries, and all bound what waits. A
restarted member has a higher incarnation (`member.envelope`), so its former process is not heard.

`calls` has all of the logic, and says how it saves calls: a batch of writes takes one from the gateway to
the leader, and one to each follower that a quorum needs (`raft.preferred`). `ray` and `memory` only make a
call. The simulation runs on `calls`. `large_replies` keeps Ray's calls out of its object store.
`addresses` keeps the name under which a socket address is pickled.
"""
