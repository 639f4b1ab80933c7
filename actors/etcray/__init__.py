"""etcray: a strongly consistent key-value store that speaks the etcd v3 API, made of Ray actors.

    from etcray import Cluster

    with Cluster.launch(nodes=3) as cluster:       # or Cluster.connect() from any Ray task
        kv = cluster.client()
        kv.put("/jobs/17/state", "running")
        print(kv.get("/jobs/17/state").text, "at", cluster.endpoints)

Guarantees
----------
- An acknowledged write is on the disks of a quorum, and survives any crash, restart or loss of a minority. A
  read sees every write that was acknowledged before it began.
- An actor that dies is restarted automatically, with its directory and port. A cluster that was stopped or
  killed serves its data again when it is launched on the same data directory.
- Two members never share a directory, and two launches never share a data directory. A member that lost its
  disk never restarts empty under its old identity.

Packages
--------
    config        the table of options, their sources, and how they are merged with the stored settings
    launching     starts or joins Ray, restores a backup, stores the cluster's spec, creates the supervisor
    operations    backs up, recovers, restarts, reconfigures and deletes a cluster
    supervisor    a detached actor that Ray restarts; creates and restarts all others, changes the membership
    member        one Ray actor each: `raft` for consensus, the package `etcray_storage` for the disk
    gateway       stateless Ray actors that serve clients
    history       a Ray actor with a copy of the revisions, which runs SQL
    addons        optional: the PostgreSQL port, the console, and following or migrating another etcd
    maps          optional: `Cluster.map`: Ray tasks that resume after a crash
    serve         optional: Ray Serve's task API on a queue, and an autoscaling policy
    client, cli   the Python client and the `etcray` command; `sql` converts query results for both
    testing       a store in a test's own process, and its pytest fixture
    health        the conditions that every status shows
    transport     carries the messages between the actors, which `protocol` defines
    runtime       Ray and the machine, for actors and the launcher; `support` has general-purpose modules

`cluster` is the class that programs use, and `errors` what it raises. `own_release` keeps a running process
from importing the files of a version that was installed later.

Without an address, in a program that is not connected to Ray, a launch starts a private Ray instance: on
loopback, with an authentication token. It ends with its last cluster, or with the program. Otherwise the
cluster runs in the existing Ray cluster, with each member pinned to a machine, and outlives the program.

Out of scope
------------
etcray does not repair a Ray that it joined. If Ray's head is down, members and gateways serve for as long as
their nodes wait for it, but no actor is restarted. If the head returns without its state, the cluster must be
launched again from its disks. actors/docs/production.md sets up a head that keeps its state.
Anyone who can reach Ray's ports with its token has full control of the cluster.

Importing this package imports neither Ray nor DuckDB; the names below are loaded on first use.

PYTEST_DONT_REWRITE: without this word, pytest warns if a program imports the package and then runs pytest.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from etcray import own_release

if TYPE_CHECKING:
    from etcray.client import AsyncClient, AsyncWorker, BrokenProcessError, Client, PermanentError, Worker
    from etcray.cluster import Cluster

__all__ = [
    "AsyncClient",
    "AsyncWorker",
    "BrokenProcessError",
    "Client",
    "Cluster",
    "PermanentError",
    "Worker",
]

own_release.keep()


def __getattr__(name: str) -> Any:
    if name == "Cluster":
        from etcray.cluster import Cluster

        return Cluster
    if name in __all__:
        import etcray.client

        return getattr(etcray.client, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
