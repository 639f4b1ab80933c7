"""Commands that start, configure, observe and stop a cluster."""
