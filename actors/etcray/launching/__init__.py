"""Starts a cluster from its options, and finds running clusters.

Every start has three steps, which `launch` takes after `claiming` the cluster's name:

1. Gather. An `inquiry` collects the `facts` with the readers in `gathering`.
2. Decide. `deciding` turns the facts into one of the `decisions`, without any I/O. It gives typed `reasons`,
   for which `wording` has the sentences. The inquiry waits and asks again while the decision says so.
   `preflight` then tries the ports and the files that the decided start needs.
3. Act. `preparing` puts the data in place, and `launch` creates the supervisor.

`etcray up --dry-run` stops before the third step, and `etcray recover` has a third step of its own.

On the way, `platforms` checks the OS, `awaiting_nodes` waits for the Ray nodes, and `environments` ships
etcray to them. `restoring` and `auto_restore` build a cluster from a snapshot or a backup. `ray_client` runs
the launch on the head for a `ray://` address.

Afterwards, `readiness` decides how long to wait for the cluster to serve, and `systemd` notifies systemd.
`finding` locates a running cluster, and `survivors` detects members that outlived their Ray head, by
`probing` their gateways. `resuming` gives a launcher its cluster back after it has loaded a new version.
"""
