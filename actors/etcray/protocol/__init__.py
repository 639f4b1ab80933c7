"""Everything that crosses a process boundary, as plain data.

Gateways, members, the history, the supervisor and clients know each other by this package alone. Processes of
two versions serve together during a rolling upgrade, so messages only grow: see `tests/upgrade`.

    spec           what a cluster is made of; `tuning` has its tunable values
    status         the cluster's state; `conditions` are what is wrong with it
    goals          membership changes that a user may request, and their steps
    methods        the kinds of calls that a member takes
    member         their requests and replies; `counts` are a member's counters
    log_entries    those of `raft_log()`
    raft_events    Raft's events as lines of the event log, and as rows
    envelope       Raft messages and snapshot chunks between members
    gateway        a gateway's status
    history        requests to the history actor, and its replies; `erasing` has those of an erasure
    history_copies the names and directories of the history's copies
    rpcs           the table of client RPCs; `responses` parses what they return
    http2_frames   HTTP/2 framing, for the gateway and the client; `header_compression` is its HPACK
"""
