"""A seeded stress test on real processes: everything at once, on several times the data that the cache holds.

    python -m tests.stress --seconds 3600 --seed 1

A run has rounds. Each draws a cluster's options and its sizes from the seed (`plan`), starts that cluster
with the `etcray` command (`served`), and runs all `activities` beside each other. It fails if an actor dies
or logs an internal error without having been killed, if a response is wrong (`data`), if an activity never
succeeds, or if the restarted cluster lacks an acknowledged write. The seed decides what is asked, not when.
"""
