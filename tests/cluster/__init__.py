"""Real clusters on Ray: launching, failover, membership, several hosts, etcdctl and client libraries."""
