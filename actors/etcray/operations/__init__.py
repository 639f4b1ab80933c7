"""What an operator does to an existing cluster: backup, recovery, restart, reconfiguration, migration."""
