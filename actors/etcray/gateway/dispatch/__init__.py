"""Sends requests to the members: in batches, retried until answered, and applied once.

`proposals`, `reads` and `keep_alives` batch the requests that arrive while earlier batches are in flight.
`batch_policy` decides when a batch is sent, and `batcher` is the code that the last two share. A write batch
is immutable and identified by session and sequence number, so it can be resent to any member. `routing`
chooses the member for a batch, and when to retry; in a cluster with many gateways that member is a follower
(`relays`). All of these are pure: they take the time as an argument and return what to send.

`dispatcher` is their asyncio shell: it sends over a link to each member (`etcray.transport`) and runs the
timers, and hands answers to `tickets`. `large_answers` fetches responses above 2 MiB in pieces, within a
`budget` of memory. `slow_requests` logs where slow requests spent their time. `leader_guard` ends the streams
of clients that require a leader while there is none.
"""
