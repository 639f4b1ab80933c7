"""HTTP on one port: parses requests and writes responses. Nothing here knows gRPC or etcd.

`listener` owns the sockets. A connection's first bytes select the protocol:

- `http2` turns bytes into streams, using `protocol.http2_frames` and `protocol.header_compression`;
  `request_head` validates request headers. `http2_streams` handles output: flow control, scheduling and
  trailers.
- `http1` reads one request at a time. An upgrade request becomes a `websocket`.

With TLS, `tls` sits between the socket and the protocol, with a context from `gateway.tls`.

`messages` defines the interfaces to the socket below and the application above. A `peer` describes the
client. A `plain_stream` is a non-gRPC request over HTTP/2, which the application handles like one over
HTTP/1.1. `origins` implements CORS.

`vanished` detects clients whose machine is gone. `lingering_close` delays a close, so that a client
that is still sending can read the response.

Everything that a client can send is bounded: headers, frames, streams, and output that it does not read.
"""
