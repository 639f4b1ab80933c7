"""The /cluster routes, with real members and a supervisor that only plans changes."""
