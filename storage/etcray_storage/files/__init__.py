"""Durable files: syncing, free space, errors, and a member's data directory."""
