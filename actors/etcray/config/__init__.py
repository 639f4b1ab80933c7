"""The options of a cluster: their table, their sources, their checks, and the merge with stored settings.

actors/docs/development.md shows how to add an option. If etcd has the same flag, set `etcd=True` and remove
it from `etcd_flags`. A type's `merge` and `show` convert between the given and the stored value. Only options
that depend on each other (TLS, backups, compaction, timers, tuning) have `stored=True` instead of a
`setting`: `options.merged` applies them, and `settings` prints them. `changeable=True` offers an option to
`etcray config set`. Every stored option belongs in `protocol.spec.Settings`, which the Raft log holds.
"""
