"""`etcray.serve`: Ray Serve's task API on a queue."""
