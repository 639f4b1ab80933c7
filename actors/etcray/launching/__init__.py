"""Starts a cluster from its options, and finds running clusters.

`launch` locks the cluster's directory and creates the supervisor, which creates all other actors. Before
that, `platforms` checks the OS, `awaiting_nodes` waits for the Ray nodes, `environments` ships etcray to
them, `selecting` picks the stored cluster, and `existing_data` keeps an empty cluster from replacing a stored
one. `restoring` and `auto_restore` build a cluster from a snapshot or a backup, and `outdated_data` refuses
disks that are behind their backups. `ray_client` runs the launch on the head for a `ray://` address.

Afterwards, `readiness` decides how long to wait for the cluster to serve, and `systemd` notifies systemd.
`finding` locates a running cluster, and `survivors` detects members that outlived their Ray head, by
`probing` their gateways.
"""
