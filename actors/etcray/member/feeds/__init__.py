"""Events for the gateways' watches; revisions, log entries and the active copy's lease for the history."""
