"""etcray's own HTTP routes: `sql`, the key `tree`, counts of `watchers`, and `health_checks`."""
