"""Events for the gateways' watches; revisions and log entries for the history."""
