"""The optional parts: the PostgreSQL port, the console, and following or migrating another etcd."""
