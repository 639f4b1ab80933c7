"""Real etcray and etcd clusters for experiments, behind one interface: start, observe, inject faults, stop.

    with EtcraySystem(SystemSpec(members=5), directory) as system:
        system.endpoints                   client endpoints
        system.usage()                     current CPU seconds and memory by role
        system.kill("leader")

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
With the address of a running Ray cluster, members, gateways and load generators are spread over its nodes,
and gateways listen on the nodes' addresses. CPU time and memory are read on each process's node. Each cluster
has a random name and free ports, so several users can experiment in one Ray at once.

Faults
------
Any process can be killed or paused. In a cluster with `can_be_slowed`, disks and the network can be slowed at
run time; its actors (`slowed`) are the product's with a wrapper. The members of every cluster have
`etcray_bench.meters`. A cluster with `is_intercepted` can have the faults of `etcray_bench.injection`.

    spec        the cluster's parameters
    system      the common interface; etcd_system, etcray_system and given_system implement it
    host        the process that hosts etcray
    hosted      the protocol to that process, both ends
    agents      load generators and observers on the nodes of a joined Ray
    actors      the names of the actors' threads
    machines    how busy the machines were
    slowed      actors that can be slowed
    throttling  CPU quotas and pinning
"""
