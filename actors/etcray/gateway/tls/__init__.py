"""The gateway's certificates.

`context` builds the SSL context from etcd's options, `reload` reloads its files when they change, and
`validity` warns before they expire. `own_certificate` creates the certificate for `--auto-tls`.
"""
