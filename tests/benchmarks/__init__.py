"""The load generator and the laboratory."""
