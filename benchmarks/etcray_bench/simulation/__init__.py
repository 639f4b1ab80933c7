"""The simulator of the Raft core."""
