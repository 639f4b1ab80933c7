"""Keeps the copies of the history equal to each other."""
