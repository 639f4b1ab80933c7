"""Builds responses whose values are on disk or are too large for one reply, and finds unused prefixes."""
