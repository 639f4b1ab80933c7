"""Starts a cluster from its options, and finds running clusters.

Every start has three steps. `gathering` collects the `facts`, `deciding` turns them into a decision without
any I/O, and `launch` acts on it. `etcray up --dry-run` stops before the third step, and `etcray recover` has
a third step of its own.

On the way, `platforms` checks the OS, `awaiting_nodes` waits for the Ray nodes, and `environments` ships
etcray to them. `restoring` and `auto_restore` build a cluster from a snapshot or a backup. `ray_client` runs
the launch on the head for a `ray://` address.

Afterwards, `readiness` decides how long to wait for the cluster to serve, and `systemd` notifies systemd.
`finding` locates a running cluster, and `survivors` detects members that outlived their Ray head, by
`probing` their gateways.
"""
