"""etcray on ordinary machines and as a service: Python builds, housekeeping, systemd, exit codes."""
