"""Whole members without Ray: three in one process, which call each other directly."""
