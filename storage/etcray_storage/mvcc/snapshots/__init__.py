"""Exports the tables as a snapshot, and installs one."""
