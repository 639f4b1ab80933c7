"""Prometheus metrics at /metrics, in the text format, with etcd's names.

etcd's dashboard and alert rules therefore work unchanged. A metric with an etcd name has etcd's meaning;
etcray's own metrics begin with `etcray_`.

Targets
-------
In etcd each port is a process, so `up` tells whether a member is alive. Here gateways serve members' metrics:

    /metrics                  the member whose client URL this port is, plus the gateway's calls: as in etcd
    /metrics/members/ID       one member; 503 if it does not respond, so that `up` describes the member
    /metrics/gateway          this gateway
    /metrics/history          the history
    /metrics/conditions       the cluster's conditions, also at /metrics; with /json, for `etcray status`
    /metrics/queues           the work queues; also at /metrics of the first gateway, so only once
    /metrics/targets          all of these, for Prometheus' HTTP service discovery

`pages` has these routes, and `targets` the list. Every gateway returns the same list, so Prometheus may be
given several. The label `role` lets rules count members and gateways separately. The history, the queues
and the conditions are separate jobs, because etcd's rules do not apply to them.

Design
------
Members and gateways count in plain integers. A member copies them into its `MemberStatus` on request, which
takes about 0.1 ms; the text is rendered here. `of_member`, `of_gateway`, `of_history` and `of_queues` define
the metrics, and `text` the format.

etcd's rules compare the database size with the quota, to warn before puts are rejected. Here a full disk may
reject them earlier, and space that compaction can free does not count. So the reported quota is the database
size at which puts would be rejected.
"""
