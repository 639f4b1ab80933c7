"""etcray: a strongly consistent key-value store that speaks the etcd v3 API, made of Ray actors.

    from etcray import Cluster

    with Cluster.launch(nodes=3) as cluster:       # or Cluster.connect() from any Ray task
        kv = cluster.client()
        kv.put("/jobs/17/state", "running")
        print(kv.get("/jobs/17/state").text, "at", cluster.endpoints)

What it promises
----------------
- A write that was answered is on the disks of a majority of the members, and no crash, restart or loss of a
  minority takes it back. Reads see every write that was answered before they began.
- Whatever dies is created again, where its directory and its port are, without anybody's help. A cluster
  that was stopped, or killed as a whole, serves what it had when it is launched again on its data
  directory.
- Two members never use one directory, two launches never use one data directory, and a member that lost its
  disk is not taken for one that never promised anything.

How a cluster is made and kept
------------------------------
    launching     checks everything, starts or joins Ray, writes what the cluster is, creates the supervisor
    supervisor    a detached Ray actor that Ray restarts; it creates all others, heals them, and adds and
                  removes members
    member        one Ray actor each: `raft` decides, and the package `etcray_storage` keeps
    gateway       stateless Ray actors; clients talk to them
    history       a Ray actor with a copy of every revision, which answers SQL
    transport     carries the messages between these actors, which `protocol` defines
    migration     copies a running etcd into a cluster, through the client API
    maps          `Cluster.map`: Ray tasks that resume after a crash
    client, cli   the Python client, the command `etcray`; `sql` has results of queries for both

`cluster` is the class that programs use, with `cluster_membership` and its `errors`. `spec` describes a
cluster, `tuning` its tunable values, `status` and `alarm_reports` its state, `event_log`, `log_files` and
`log_places` its logs. `quantities` parses sizes and durations, `terminal` escapes untrusted text, `tls_files`
reads certificates, `authority` issues them, `tick_clock` skips process pauses, `process_usage` measures CPU.

Without an address, and in a program that is not connected to any Ray, a launch starts one of its own: on
the loopback interface, with an authentication token, in a temporary directory. It ends with its last
cluster, or with the program. Otherwise the cluster lives in that Ray beside everything else, its members
pinned to the machines over which they are spread, and goes on when the launching program ends.

What it leaves out
------------------
The loss of Ray's head node takes the cluster down until it is launched again; consensus survives it on the
disks. Whoever can reach Ray's own ports with its token can do anything to the cluster.

Importing this package imports neither Ray nor DuckDB; the names below are loaded when they are first used.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from etcray.client import AsyncClient, Client
    from etcray.cluster import Cluster

__all__ = ["AsyncClient", "Client", "Cluster"]


def __getattr__(name: str) -> Any:
    if name == "Cluster":
        from etcray.cluster import Cluster

        return Cluster
    if name in ("Client", "AsyncClient"):
        import etcray.client

        return getattr(etcray.client, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
