"""Predicts throughput, latency and the bottleneck of a cluster from costs that were measured on one machine.

    etcray experiment run calibrate                       # measure, and count the work of each role
    etcray experiment fit -o model.json                   # from those counts to costs
    etcray experiment predict --model model.json members=5 gateways=8 rtt_ms=30

A prediction is a discrete-event simulation of batches. It runs etcray's own Raft core and the gateway's own
batching policy, so batch sizes, quorums and flow control follow the product. Everything around them is a
cost: CPU time for each call, batch, request and byte of each role, a time for each sync of the log, and the
rules of `etcray_bench.network`.

Costs are averages. There are no pauses (garbage collection, table writes in bursts, a disk that stalls), so
the model has no tail latency, and its median is near the real mean. It has no elections, memory or watchers.

    costs           a fitted model and its file; `model.json` is the one that is used by default
    configuration   what is predicted, from the variables of an experiment
    machines        simulated time, cores and CPU quotas
    world           costs, disks and connections of one simulation
    members         a Raft group; gateways: a gateway and its clients; relays: what merges their calls
    simulation      one load, and its bottleneck
    fitting         from counted work to costs; observations: that work, from a results file
    predicting      predictions for variables and for stored runs, and what they extrapolate
"""
