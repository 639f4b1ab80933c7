"""The list of commands in `etcray --help`: their groups, and summaries that fit into 80 columns."""

from __future__ import annotations

from typing import Final

GROUPS: Final = {
    "Run a cluster": {
        "up": "Start a new or stored cluster.",
        "down": "Stop a cluster. Its data stays.",
        "status": "Show a cluster's members, gateways and history.",
        "list": "List the running clusters.",
        "config": "Show or change a cluster's settings.",
        "logs": "Show the event logs of a cluster's actors.",
        "top": "Show the busiest key prefixes.",
        "console": "Open the web console in a browser.",
    },
    "Keys": {
        "get": "Get a key or a range of keys.",
        "put": "Write a key.",
        "del": "Delete a key or a range of keys.",
        "txn": "Run a transaction from standard input.",
        "watch": "Watch a key or a range of keys.",
        "lease": "Grant, renew, list and revoke leases.",
        "lock": "Hold a lock while a command runs.",
        "elect": "Campaign in an election, or observe it.",
    },
    "History": {
        "sql": "Query the history in SQL.",
        "log": "Show what changed, when, and who changed it.",
        "diff": "Show the differences between two revisions.",
        "history": "Inspect, export, prune or erase it; restore a value.",
    },
    "Ray programs": {
        "map": "Inspect the jobs of Cluster.map.",
        "queue": "Inspect work queues, and retry dead letters.",
    },
    "Maintenance": {
        "member": "List, add, remove or replace members.",
        "resize": "Change the number of voting members.",
        "move-leader": "Transfer leadership to another member.",
        "restart": "Restart all processes, one at a time.",
        "compact": "Discard old revisions to free their space.",
        "backup": "Make a backup, or verify the existing ones.",
        "migrate": "Copy a running etcd into a cluster.",
        "recover": "Continue from one member after the loss of a quorum.",
        "delete": "Delete a stopped cluster's data on all nodes.",
    },
    "Access control": {
        "user": "Manage users.",
        "role": "Manage roles and their key permissions.",
        "auth": "Enable or disable authentication.",
    },
    "Measurements": {
        "bench": "Run a load against etcray or etcd.",
        "experiment": "Run experiments on real clusters, and report them.",
    },
}
