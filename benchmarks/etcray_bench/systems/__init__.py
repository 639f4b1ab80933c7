"""Real etcray and etcd clusters for experiments, behind one interface: start, observe, inject faults, stop.

    with EtcraySystem(SystemSpec(members=5), directory) as system:
        system.endpoints                   client endpoints
        system.usage()                     current CPU seconds and memory by role
        system.kill_leader()               returns the time of the kill, by the monotonic clock

A `SystemSpec` has everything that distinguishes one cluster from another. Points with equal specs share a
cluster, so parameters of the load (clients, value sizes) are not part of it.

How etcray runs
---------------
A separate process (`host`) launches the cluster with `Cluster.launch_with`, and reads commands as JSON lines
from its standard input. There are three reasons:

- Ray's threads in the launching process would take CPU from the load generator, and be counted as its CPU.
- However the experiment ends, even by kill -9, the host's standard input closes and the host stops the
  cluster. An interrupted sweep leaves nothing running.
- Everything that needs Ray (status, generators on other nodes) is in one place.

etcd runs as plain processes that are killed at the end, or by the kernel if the experiment's process dies.

Several nodes
-------------
With the address of a running Ray cluster, members and gateways are spread over its nodes as by
`Cluster.launch`. Each load is driven by one generator per node (a Ray task), CPU time and memory are read on
each process's node, and gateways listen on the nodes' addresses.

Faults
------
In a cluster with `can_be_slowed`, a member's disk or its responses to peers can be delayed at run time.
Such members (`slowed`) are the product's members with one added sleep each. Other clusters run unmodified.

    spec      the cluster's parameters
    system    the common interface
    etcd_system, etcray_system, given_system
    host      the process that hosts etcray
    hosted    the protocol to that process, both ends
    slowed    members that can be slowed
"""
