"""Commands on keys, leases, locks, queues and jobs."""
