"""gRPC over the streams of `etcray.gateway.http`: messages in frames, deadlines, status trailers.

`router` has the table of methods, and decides what a stream becomes:

- `unary_call`: one request, one response. Answered from a callback where the service can, and else by a task.
- `streaming_call`: any number in both directions, handled by a coroutine in a task of its own.
- `direct_stream`: the same without a task, for the streams that there are thousands of: watches and renewals.

`calls` is what they have in common: the early ends by client, server and time. `deadlines` keeps that time,
`framing` is the wire format, `tally` counts calls for whoever watches the gateway.
"""
