"""The load generator: its requests, its reported figures, and its verification of the data."""
