"""Members, gateways and the history talk over sockets between their actors.

Ray starts, places and watches the actors, introduces them to each other and carries what controls them.
What they say to each other all the time goes over a Unix socket on one host, and over TCP between hosts: a
Ray call costs half a millisecond of CPU on either side, whatever it carries, and a put needs two messages
there and back. Ray's own channels of shared memory were the other choice: a round trip takes longer than
over a socket, each holds a single value, and they are an experimental interface.

How it works
------------
Between members there are no calls: each keeps one stream to every other, and writes envelopes into it. An
answer is a message like any other. Nobody waits, so the leader's appends are pipelined, and an ack leaves
as soon as its sync is done. The thread that lets go of the driver's mutex carries what was queued meanwhile
to the sockets (`peer_stream`), and the thread that reads a peer's messages, or a gateway's batch, writes and
applies what comes of them (`server`): no other one has to wake up on the way of a put.

A gateway's calls are numbered, and many are on their way on one connection. A batch of commands, renewals
and a watch hold no thread of the member while they wait: whoever resolves their waiter sends the answer. So
events leave on the thread that applied them, as the answers to the commands that made them do. Other calls
run on workers. A call that cannot be made, or was on its way when the connection broke, fails; nothing here
retries.

Who is let in
-------------
Both ends prove by HMAC over fresh nonces that they know the cluster's token (`handshake`), and which member
is meant: so whoever took over an address is refused. If clients speak TLS, so do these actors between hosts
(`sealed`), before the handshake: both ends show the certificate of the cluster's own authority. Otherwise the
network between the hosts is trusted. Unix sockets are in a directory of the user's own. A listener on TCP
exists only if the cluster is on several hosts, and only on the address by which the Ray node is known.

When the other end is gone, or silent
-------------------------------------
A process that ends closes its sockets: its peers see that at once, and suspect it if it led. For a paused
one messages gather up to a limit, then its connection is cut. On TCP the kernel gives up on lost packets
after 2 s. Everything that waits is bounded: connections, calls, frames, bytes that were not taken. A later
process of a member takes its socket's name over, and envelopes carry incarnations (`member.envelope`), so a
zombie is not heard.

Modules: `frames` and `handshake` are pure; `addresses` is where members listen, and dialling them; `line`
sends on a connection without blocking; `peer_stream` is a member's stream to a peer, `server` what listens;
`member_calls` are blocking calls (snapshots, the history), `gateway_stream` those of a gateway's loop.
"""
