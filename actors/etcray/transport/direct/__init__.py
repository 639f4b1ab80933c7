"""The transport `direct`: sockets between the actors.

Ray still starts, places and monitors the actors. They use a Unix socket on one host, and TCP between hosts.
Each member keeps one stream to every other, and Raft replies are ordinary messages, so appends are pipelined.
The thread that reads a gateway's batch also writes and applies the entries. So does the thread that reads a
peer's messages, but it writes only on a follower. A gateway's calls are numbered, and many are in flight on
one connection. Proposals, renewals and watches hold no thread while they wait; other calls run on a thread
pool.

Both ends prove by an HMAC over fresh nonces that they know the cluster's token, and which member is meant. If
clients use TLS, so do the actors between hosts, with the certificate of the cluster's CA; otherwise the
network is trusted. A TCP listener exists only if the cluster is on several hosts, and only at the address of
the Ray node.

When a process ends, its peers see its sockets close at once, and suspect it if it was the leader. Messages
for a paused process are queued up to a limit; then its connection is closed. TCP gives up on lost packets
after 2 s.

`transport` creates the listener (`server`) and the links: `link` with `member_calls` for threads, and
`async_link` for asyncio. Below them are `sockets`, `tls`, `handshake`, `frames` and `frame_writer`.
"""
