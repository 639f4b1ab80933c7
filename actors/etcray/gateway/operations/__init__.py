"""Cluster status, events and membership changes over HTTP.

    GET  /cluster                one JSON object
    GET  /cluster?follow=true    one object per line, every second, until the client disconnects
    GET  /cluster/status         for `etcray status`; also without the supervisor, see `status`
    POST /cluster/changes        {"change": "replace", "member": "member2", "dry_run": true}

The console uses the others. Field names include their units. IDs are hexadecimal strings, because they do
not fit into JavaScript numbers.

Design
------
Nothing is polled while no client is subscribed. Otherwise one `feed` polls the supervisor, the members and
the logs once a second for all subscribers, and keeps the recent samples. `overview` computes request rates
and latencies from them, and assembles the response. `changes` gives the supervisor a goal and reports its
progress; with `dry_run` it returns only the plan. `pages` has the routes.

While the supervisor is restarting, its last status is shown with the conditions that the gateway finds
itself, and the field `problem` says so.

When authentication is enabled, any user may read the status; events and changes require the role root.

Out of scope
------------
Aggregation across gateways: call counts, latencies and connections are those of this gateway.
"""
