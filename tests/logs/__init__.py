"""Event logs: each actor's own, and the merged output of `etcray logs`.

`test_event_log` tests one file under a flood of events, on a full disk and with untrusted keys.
`test_log_files` reads while files are written and rotated: each line must appear once. `test_slow_requests`
and `test_members` check the events for slow requests, members and alarms, and `test_refusals` the counts of
rejected clients. `test_commands` reads the files of a stopped cluster, `test_of_a_cluster` those of a cluster
whose leader is killed, and `machines` those of several machines, for `tests/cluster/test_hosts.py`.
"""
