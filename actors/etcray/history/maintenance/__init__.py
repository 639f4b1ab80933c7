"""Backups, erasure and pruning.

`backups` takes the content of backups, and runs requested ones and the thread of `backup_schedule`.
`current_values` reads the values of redacted keys for them. `erasing` removes past values, and `pruning`
frees disk space on request. `syncing` repeats the erasures and prunings of the other copies, and notices when
they can fill a gap. `backup_owner` refuses to take backups over from a cluster that still runs.
"""
