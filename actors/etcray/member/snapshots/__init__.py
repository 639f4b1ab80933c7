"""Snapshots for lagging members, and in etcd's format for clients."""
