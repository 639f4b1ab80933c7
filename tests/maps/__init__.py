"""`Cluster.map` and its stored jobs."""
