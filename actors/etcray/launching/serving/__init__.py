"""The end of a start: `readiness` decides how long to wait for the cluster, and `systemd` reports it."""
