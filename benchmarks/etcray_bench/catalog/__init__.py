"""The built-in experiments. Add a new one to a module that `registry` lists.

They use the classes that `etcray_bench.lab` exports. They import those from `etcray_bench.experiments`,
because `lab` depends on the reports, and the reports look up an experiment's plots here.

    performance          the published table: etcray's deployments beside etcd
    loads, keys, geo     one workload, with a varying cluster, load, store size or network
    faults, overload     failover, slow members, and recovery from overload
    sick                 the matrix of `failover`; sick_rows: its rows; sick_faults: their faults
    start, data_size     start-up time and large stores; probes: their measurements
    footprint            an idle cluster, and the first minutes after a clone
    parts                the cost of an fsync, a log append and an apply
    versus_etcd          comparisons with etcd, with versus_etcd_watch and versus_etcd_history
    versus_redis         the rate limiter and a cache beside Redis; versus_redis_calls: its workload
    versus_celery        background tasks beside Celery; versus_celery_tasks: its submitters and workers
    history_costs        lag, rebuild time and query cost of the history; changes: its test data
    query_costs          the cost of one query: by the history's size, of Kubernetes objects, by protocol
    ten_questions        the manual's ten questions beside plain DuckDB
    follow               a copy of another etcd: its lag, and what it costs its source and its machine
    survey               every call, command and route beside a peer
    calibration          the measurements behind predictions
"""
