"""etcd's gRPC services, one module each, with their request validation and error texts.

They are `kv` and `range_stream`, `lease`, `watch`, `cluster`, `maintenance` with `snapshot` and `downgrade`,
`auth` with users, roles and logins, and `health` for load balancers. `lock` and `election` are the usual
recipes over keys, leases and watches; both use `lock_queue`, a queue in which the oldest key wins.

Each gets a `context`: the dispatcher, the cluster's identity, and the response header. `client_urls` assigns
client URLs to members, because clients take a gateway's ports for members.
"""
