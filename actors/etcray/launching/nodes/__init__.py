"""Makes sure that the machines can run a cluster.

`platforms` checks the OS, `awaiting_nodes` waits for the Ray nodes, and `environments` ships etcray to them.
"""
