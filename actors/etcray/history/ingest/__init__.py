"""Copies new revisions from the members into the store."""
