"""etcray's own HTTP routes: SQL, the key tree, watcher counts and health checks."""
