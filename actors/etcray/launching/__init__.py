"""Starts a cluster from its options, and finds running clusters.

`launch` takes the three steps of every start:

1. Gather. `inspection/` collects the `facts`, once `nodes/` has made sure that the machines are there.
2. Decide. `rules/` turns the facts into one of the `decisions`, with its `reasons`.
3. Act. `preparation/` puts the data in place, and `launch` creates the supervisor. `serving/` waits for it.

`etcray up --dry-run` stops before the third step, and `etcray recover` has a third step of its own.
`ray_client` runs the launch on the head for a `ray://` address.

`finding` locates a running cluster, and `survivors` detects members that outlived their Ray head. `resuming`
gives a launcher its cluster back after it has loaded a new version. `supervisors` creates the supervisor, and
replaces one whose node is gone although Ray still lists it.
"""
