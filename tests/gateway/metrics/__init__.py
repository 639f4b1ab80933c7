"""Metrics: a real Prometheus scrapes real members through a real gateway.

`served_cluster` runs the members in this process, so that a test can slow down or fill one disk. `reading`
parses Prometheus' text format. Names, types, labels and ranges are compared with those of a real etcd.
`monitoring` runs Prometheus with rules equivalent to etcd's; its alerts must fire for the injected fault and
for nothing else. Without the programs `etcd` or `prometheus`, those tests are skipped.
"""
