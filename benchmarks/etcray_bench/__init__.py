"""Benchmarks and experiments: the load generator, and the tools that store and report its results.

    etcray bench put --clients 64                       # one load on any server that speaks etcd's API
    etcray experiment list                              # the available experiments
    etcray experiment run clients --quick               # run one
    etcray experiment sweep members=1,3 clients=1,64    # vary any options
    etcray experiment versus-etcd                       # compare a real etcd with etcray
    etcray experiment simulate members=3,25             # Raft alone, in virtual time
    etcray experiment report etcray-results.duckdb      # an HTML page with plots
    etcray experiment compare before.duckdb after.duckdb

Method
------
- Both sides of a comparison run on one machine at the same time, are driven by one generator, and are
  measured alternately. Compare ratios within a run, not absolute figures from different days.
- After each load the store is verified against the responses that clients got. A failed check fails the
  point.
- The warm-up is not measured.
- CPU time is that of each role's processes during the measurement. It includes their background work
  (flushing, compaction) and excludes kernel work that is not charged to a process. A log entry is a batch in
  etcray and a request in etcd.
- etcd's clients are spread over its members, which serve their reads; etcray's are spread over its gateways.
- Reports give the geometric mean of whole repetitions, and ratios with a confidence interval. The load
  average is stored with each point, to show interference.

Out of scope
------------
Slow watchers. On one machine three members share the cores and the disk, so figures show relative cost, not
what three machines would achieve.

Each of these imports only from those below it:

    commands       `etcray experiment`; bench_command: `etcray bench`
    lab            the public API for your own experiments
    prediction     throughput, latency and bottleneck of clusters that were not measured
    report         pages and comparisons, made from a results file alone
    simulation     the Raft core in virtual time, with checks of its safety
    catalog        the built-in experiments
    experiments    the framework: variables, faults, and how a parameter sweep runs
    systems        etcray and etcd clusters for experiments, behind one interface
    meters         counts of a member's messages, calls and syncs; lag; the trace of messages
    injection      hung disks, stuck threads and partitions for unmodified processes
    network        an emulated network between the actors: delay, jitter, loss, bandwidth, partitions
    load           the load generator
    processes      CPU time and memory of processes
    results        the DuckDB results file
    redis_server   runs a real Redis
    etcd           runs a real etcd; failures: detects unplanned actor deaths; tables: prints tables

`python -m etcray_bench.programs` checks queues, semaphores, `Cluster.map`, cached reads and sessions under
load and kills.

PYTEST_DONT_REWRITE: see `etcray`.
"""
