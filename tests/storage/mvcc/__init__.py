"""The key index, the tables and their snapshots."""
