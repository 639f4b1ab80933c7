"""HTTP on one port: requests out of bytes, and answers into bytes. Nothing here knows gRPC or etcd.

`listener` holds the sockets. A connection's first bytes say which engine reads it:

- `http2` turns bytes into streams, by `http2_frames` and `header_compression`; `request_head` judges how a
  request begins. `http2_streams` has all that goes out: windows, their order, trailers.
- `http1` reads one request after the other. One that asks for it becomes a `websocket`.

`tls` lies between a socket and its connection if clients speak TLS, as `tls_context` reads etcd's options.
`tls_reload` reloads its files when they change, and `tls_validity` warns when they expire.

`messages` are what the engines and their neighbours say to each other: the socket below, the application
above. A `peer` is who is at the other end. A `plain_stream` is a request over HTTP/2 that the application
answers as one over HTTP/1.1. `origins` keeps out the pages of strangers, which a browser runs as well.

Clients end in two ways that HTTP does not tell: `vanished` finds those whose machine is gone, and `farewell`
closes a connection whose client may still be sending, so that it reads the answer.

What a client may send is bounded everywhere: heads, frames, streams, and what waits for a client that does
not read.
"""
