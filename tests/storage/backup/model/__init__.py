"""A seeded model test of backups and of the start that restores them.

It runs the real schedule, locations, retention, history store, `--auto-restore` and the check of outdated
disks. The members are a list of writes, and the object store is a dictionary behind Arrow's interface. A
restore builds the history, but no tables: `test_backups` covers those.

`stores` has the locations and their faults, `clusters` the members and copies of the history, `scenario` the
events and the invariants, and `planted` faults that the invariants must find.
"""
