"""Backups of the history, and point-in-time restores from them."""
