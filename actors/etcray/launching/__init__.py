"""From checked options to a running cluster.

`launch` locks the cluster's directory and creates the supervisor, which creates everything else. Before that,
`awaiting_nodes` waits for the Ray nodes, `environments` ships etcray to them, `existing_data` refuses an
empty cluster in place of a stored one, and `restoring` builds one from a snapshot or a backup. After it,
`readiness` waits for the start. `finding` and `survivors` locate a cluster that runs already.
"""
