"""The command line without a cluster: where options come from, and which are rejected."""
