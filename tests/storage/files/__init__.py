"""The data directory and durable files."""
