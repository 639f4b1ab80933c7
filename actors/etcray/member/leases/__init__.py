"""What the leader tracks by its own clock: the expiry of leases and of auth tokens."""
