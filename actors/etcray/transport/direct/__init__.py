"""The transport `direct`: sockets between the actors.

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

Modules: `carrier` makes the parts. `frames` and `handshake` are pure; `sockets` is where members listen, and
how to dial them; `tls` encrypts; `frame_writer` sends without blocking; `server` listens; `link` is for
threads, with `member_calls` for blocking calls; `async_link` is for an event loop.
"""
