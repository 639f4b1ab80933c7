"""Watches: checkers of their guarantees, the hub under random schedules, and real clients."""
