"""TLS for clients: which connections are accepted, and what clients and the log say about the others.

`authority` makes certificates with openssl; `conftest` has a shared CA. `test_gateway` uses an in-process
gateway with etcray's clients, etcdctl, grpcio and plain sockets. `test_refusals` has the errors that clients
see, `test_trust` the certificates that a gateway and etcd accept, `test_users` the common name as user.
`test_files` and `test_reload` have files that are unusable, change or expire. `test_handshake_queue` has
floods of handshakes, `test_options` the flags, and `test_cluster` a real cluster with --auto-tls.
"""
