"""Faults that leave a process half alive, for the experiment `failover` and the consistency campaigns.

The kernel applies them, so the programs run unmodified, and etcd gets the same faults as etcray. Each fault
is a context manager that heals on exit. It yields a function that says whether it has had an effect so far.
Only the given processes are affected: no firewall rule, mount or device is changed.

They need Linux 5.19 on x86-64 or ARM64. Stuck threads and partitions need the permission to trace the
process, and a CPU quota needs root.

    faults        disks, threads, stopped processes and partitions; `systems.throttling` has CPU quotas
    interceptor   starts a command whose disk calls and new connections can be held up
    kernel        the system calls that Python does not wrap
"""
