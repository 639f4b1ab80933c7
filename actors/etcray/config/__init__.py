"""The options of a cluster: their table, their sources, their checks, and the merge with stored settings."""
