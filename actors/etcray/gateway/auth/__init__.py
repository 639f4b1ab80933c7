"""Authentication at the gateway: passwords, tokens and certificates.

What it promises
----------------
A gateway only identifies the user of a request. The result travels with the request as a `ByUser`. The state
machine decides, in log order, whether authentication is enabled and whether the user has permission. So a
gateway with stale knowledge may delay a client, but never grants access. Watches are the exception: a gateway
checks them against cached permissions (`readers`), but delivers no event from after a revocation.

How clients authenticate
------------------------
- By a token, which they get for a password. `simple_tokens` are signed with a secret of the cluster, and
  `json_web_tokens` with a key from a file; every gateway can verify both.
- By a certificate, with --client-cert-auth: its common name is the user. Not for JSON requests, because the
  certificate may be that of a proxy.

`callers` caches verified tokens, and `token_uses` keeps a simple token valid at all gateways while it is in
use at one. `passwords` runs bcrypt in low-priority threads. The rate limit on password guesses is in
`gateway.unauthenticated_limits`.
"""
