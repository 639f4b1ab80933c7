"""etcd's snapshot format in both directions: its tools read etcray's files, and etcray reads theirs."""
