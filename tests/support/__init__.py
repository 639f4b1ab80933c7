"""General-purpose modules."""
