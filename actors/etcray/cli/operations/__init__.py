"""Commands for backups, migration, recovery and membership."""
