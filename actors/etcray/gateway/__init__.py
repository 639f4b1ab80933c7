"""The gateway: serves etcd's API on one port, and forwards requests to the members.

Guarantees
----------
Any etcd v3 client works. One port serves gRPC over HTTP/2, and HTTP/1.1 or HTTP/2 for the JSON API, health
checks, metrics and etcray's own routes; a connection's first bytes select the protocol. A write is applied
exactly once, even if the leader fails while it is in flight. A linearizable read sees every write that was
acknowledged before it was sent. A gateway is stateless: it may crash at any time, and clients use another
one. Its limits and differences from etcd are in actors/docs/limits.md and reference/differences.md.

The path of a request
---------------------
1. `http` parses requests and writes responses. It knows neither gRPC nor etcd.
2. `grpc` turns a request into a unary or streaming call. `routes` dispatches the other paths: to `json`,
   which maps a POST to the gRPC call, and to `api`, `operations`, `metrics` and the web console.
3. `services` has one module per etcd service. It runs the stateless checks and passes the client's bytes to
   `dispatch`. Response bytes are returned unchanged, with the header prepended.
4. `dispatch` batches the requests that arrive while earlier batches are in flight, and retries each batch
   until a member responds.

Other modules
-------------
    server, actor            `server` assembles a gateway, and `actor` is its Ray shell
    watch/                   serves all watchers from one event stream of one member
    addon_interfaces         how `actor` hands in the console and the PostgreSQL port
    history_copies           chooses the copy of the history for a query; `history_channel` calls it
    tls/, auth/              certificates; passwords and tokens
    admission                keeps out machines that are not part of a protected Ray
    request_limits           the configured limits on requests
    unauthenticated_limits   the limits on clients that have not logged in; `refusals` logs rejected clients
    audit, request_notes     record requests, and send those records to the history
    member_ports             opens the per-member ports
    leader_contact           checks that the leader answers

Puts, ranges, transactions, watches and keep-alives have no asyncio task: each is one object that is answered
from callbacks. Their path is compiled, and compiled code is fast only if it allocates little and calls only
compiled code; that is why HTTP/2 is implemented here. HTTP/1.1, which carries few requests, uses httpunk.
Modules with async generators cannot be compiled, so the other streaming calls are separate.

Out of scope
------------
Authorization: the gateway authenticates (`auth`), and members check permissions. Tracking elections:
responses name the leader, and when a call fails or gets no response for 250 ms, all members are probed. A
leader is accepted only if its term is at least the last one seen.
"""
