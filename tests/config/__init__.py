"""Options: their table, their sources and their merge."""
