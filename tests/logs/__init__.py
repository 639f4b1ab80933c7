"""Event logs: each actor's own, and all of them as `etcray logs` shows them.

`test_event_log` is about one file: what a flood of events, a full disk and an untrusted key do to it.
`test_log_files` reads while others write and files are rotated: each line comes once. `test_slow_requests`
and `test_members` have the product notice what is slow, and what became of members and alarms.
`test_refusals` counts rejected clients. `test_commands` has files of a cluster that does not run,
`test_of_a_cluster` one whose leader is killed, and `test_machines` one on several machines.
"""
