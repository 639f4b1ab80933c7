"""Turns a member's files into a state that can serve.

`loading` restores the state machine from the tables, at every start. `lost_quorum` turns one member's
directory into a one-member cluster, for `etcray recover`.
"""
