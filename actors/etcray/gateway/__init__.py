"""The gateway: etcd's API on one port, in front of members that know nothing of clients.

What it promises
----------------
Any etcd v3 client works: gRPC over HTTP/2 for the API, plain HTTP/1.1 or 2 for the same API as JSON and for
/health, /livez, /readyz, /version, /metrics, /sql, /tree and /watchers, told apart by a connection's first
bytes. A write is applied exactly once, also when the leader dies while it is on its way. A linearizable read
sees every write that was answered before it was sent. A gateway keeps nothing that matters: it may die at any
moment, and clients go to another one. The manual lists its limits and its differences from etcd.

How a request travels
---------------------
1. `http` turns bytes into requests, and answers into bytes. It knows neither gRPC nor etcd.
2. `grpc` finds what a request is: one message, or a stream of them. `routes` has the paths without gRPC
   (`health_checks`, `sql`, `tree`, `watchers`, `operations`), `json` makes of a POST the call that gRPC would
   have made, and `console` is what a browser shows.
3. `services` has one module for each service of etcd. It checks what can be checked without the store, and
   gives the client's own bytes to `dispatch`. Response bytes come back as they are; only the header is put
   in front.
4. `dispatch` collects what arrives while batches are on their way into the next one, and brings each batch
   to a member until it is answered.

`watch` has one stream of events from the leader, however many watchers there are. `server` puts all of it
together; `actor` is the Ray shell. `status` is what a
gateway says of itself, `metrics` what Prometheus reads, `refusals` what its log says of refused clients,
`audit` who asked for what, and `request_notes` tells that to the history. `doors` opens ports that stand for
one member each, `own_certificate` makes what `--auto-tls` asks for.

Puts, ranges, transactions, watches and renewals have no task of their own: each is one object from its
first byte to its last, and is answered from callbacks. What they pass through is compiled, and compiled code
is fast where it makes few objects and calls nothing but compiled code: that is why HTTP/2 is written here.
HTTP/1.1, by which few requests come, is httpunk's. Modules with async generators cannot be compiled, so other
streaming calls are apart.

What it leaves out
------------------
Who may do what: a gateway finds out who asks (`auth`), and members decide. Who leads: answers name the
leader, and when a call fails or nothing is heard for 250 ms, all members are asked; only a leader in a term
at least as high as the last one counts.
"""
