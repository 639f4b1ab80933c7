"""Keeps the member list at its goal: `reconciler` decides each step, and `controller` performs it."""
