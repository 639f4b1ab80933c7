"""Everything that crosses a process boundary, as plain data.

Gateways, members, the history, the supervisor and clients know each other by this package alone. Processes of
two versions serve together during a rolling upgrade, so messages only grow: see `tests/upgrade`.

    counts  what a member has counted
    rpcs    the table of client RPCs
"""
