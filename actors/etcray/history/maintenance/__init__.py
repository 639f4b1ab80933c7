"""Backups, erasure and pruning."""
