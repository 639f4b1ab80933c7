"""The third step of a start: `preparing` puts the data and the state file in place.

Before that, and also in a dry run, `preflight` tries the ports and the files that the decided start needs.
`restoring` and `auto_restore` build a cluster from a snapshot or a backup.
"""
