"""Operations on an existing cluster.

`backing_up`, `cluster_membership`, `reconfiguring` and `restarting` act on a running cluster, and `listing`
lists the running ones. `recovery` revives a stopped cluster that lost its quorum, and `deleting` removes
data. `unmatched_prefixes` warns of prefixes that match no key.
"""
