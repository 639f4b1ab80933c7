"""How members, gateways and the history exchange messages: one protocol, three carriers.

A member serves one table of methods (`member.serving`), each from bytes to bytes, and takes envelopes of Raft
messages. Whoever talks to it has a `link`, which a carrier makes; `carriers` chooses that for a cluster.

    ray       actor calls: the default. No port beside Ray's; Ray's TLS and token settings apply
    direct    sockets between the actors: a third of the latency, but ports of its own
    memory    function calls, for tests and the simulation

Every carrier may lose a message, and fail a call that has run. None retries, and all bound what waits. A
restarted member has a higher incarnation (`member.envelope`), so its former process is not heard.

Ray and memory
--------------
`calls` has all of the logic, and says how it saves calls: a put of one client takes two, one from the gateway
to the leader and one to a follower. `ray` and `memory` only make a call. The simulation runs on `calls`, too.

Direct
------
Ray still starts, places and watches the actors. They talk over a Unix socket on one host, and over TCP
between hosts. Each member keeps one stream to every other, and a reply is a message like any other, so
appends are pipelined. The thread that reads a peer's messages, or a gateway's batch, writes and applies what
comes of them. A gateway's calls are numbered, and many are in flight on one connection. Proposals, renewals
and watches hold no thread of the member while they wait; other calls run on workers.

Both ends prove by HMAC over fresh nonces that they know the cluster's token, and which member is meant. If
clients use TLS, so do the actors between hosts, with the certificate of the cluster's own authority;
otherwise that network is trusted. A TCP listener exists only if the cluster is on several hosts, and only on
the address of the Ray node.

A process that ends closes its sockets: its peers see that at once, and suspect it if it led. For a paused
one messages gather up to a limit, then its connection is cut. TCP gives up on lost packets after 2 s.

Modules: `direct_carrier`; `frames` and `handshake` are pure; `addresses` is where members listen, and how to
dial them; `sealed` is TLS; `line` sends without blocking; `server` listens; `peer_stream` is the link of
threads, with `member_calls` for blocking calls; `gateway_stream` is the link of an event loop.
"""
