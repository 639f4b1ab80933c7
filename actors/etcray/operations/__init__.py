"""Operations on an existing cluster.

`backing_up`, `cluster_membership`, `reconfiguring` and `restarting` act on a running cluster, and `listing`
lists the running ones. `recovery` revives a stopped cluster that lost its quorum, `deleting` removes data,
and `migration` copies keys from another cluster. `redactions` warns of prefixes that match no key.
"""
