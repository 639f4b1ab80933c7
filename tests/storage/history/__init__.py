"""The history's store."""
