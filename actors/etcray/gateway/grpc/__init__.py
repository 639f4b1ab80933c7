"""gRPC over the streams of `etcray.gateway.http`: message framing, deadlines and status trailers.

`router` has the method table, and picks one of three call types for each stream:

- `unary_call`: one request, one response. Answered from a callback if the service can, otherwise by a task.
- `streaming_call`: any number of messages in both directions, handled by a coroutine in its own task.
- `direct_stream`: the same without a task, for streams that exist in thousands: watches and keep-alives.

`calls` has what they share: cancellation by the client, the server or a deadline. `deadlines` keeps the
timers, `framing` is the wire format, and `tally` counts calls for the metrics.
"""
