"""The SQL engine and its sandbox."""
