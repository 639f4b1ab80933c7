"""The load generator: drives any server that speaks the etcd v3 API, and verifies what it wrote.

    from etcray_bench.load import Load, run_load
    from etcray_bench.load.own_keys import with_own_keys

    with with_own_keys(Load(endpoints=("127.0.0.1:2379",), workload="put", clients=64)) as load:
        result = run_load(load)

The generator shares its cores with the servers, so it must be cheap. `connection` writes prepared bytes with
the stream ID filled in; `messages` prepares whole requests, with slots for keys, stamps and revisions;
`single_key` allocates no objects for single-key puts and gets. HPACK is used as real clients use it. Every
result reports the generator's own CPU use.

Method
------
- Closed loop: N logical clients, each with one operation in flight. Read throughput and latency together.
- Open loop (`rate`): operations start on a fixed schedule, and latency is measured from the scheduled time,
  which avoids coordinated omission. The generator uses as many clients as that takes, up to a limit.
- Rates count the answers within the measured time. Latencies are those of the operations that were sent
  within it, however late they end.
- An operation may consist of several requests; its latency covers all of them. The warm-up is not measured.

Verification
------------
Every value begins with a stamp: key, writer, and the writer's sequence number. From the revisions in the
responses, the `ledger` knows who wrote each key last, and how often. During the run, every value read must
have been written, and a linearizable read must not be older than what was acknowledged before it began.
After the run every key, version and lease is compared, and watchers must have received every change once, in
order. A difference raises `CheckFailedError`. With `tolerate_failures`, an unanswered write may or may not
have happened.

    options              the parameters of a load
    connection           a minimal HTTP/2 client; access: endpoints, TLS and authentication
    keys, messages       key distributions, values, and requests as prepared bytes
    clients              a logical client, and its kinds of operations
    single_key           single-key puts and gets; operations: all others, as generators
    workloads            all workloads, built from mixes; kubernetes: that of an API server
    watching             watchers of all writes; watch_idle: memory use of idle watchers
    arrivals, driver     scheduling: closed loop, open loop, lost connections
    recorder, tally      recorded measurements; latency, histogram: their distribution
    flow                 offered, sent and answered operations, and saturation
    ledger, check        the expected contents of the store, and their verification
    preparation          setup and teardown: delete, preload, revoke; own_keys: a new prefix for a run
    run, processes       one whole load, in one process or several; loops: running the event loop
    own                  a workload that the user wrote against the Python client
    availability         the probes with which experiments measure every pause
    result, show         the result, and how the command prints it

Out of scope: expiring tokens, and watchers that are slow or start at a past revision.
"""

from etcray_bench.load.check import Checked
from etcray_bench.load.errors import CheckFailedError, ConnectError, LoadError
from etcray_bench.load.latency import Latency
from etcray_bench.load.options import WORKLOADS, Load
from etcray_bench.load.result import LoadResult, OperationResult, Part, Progress, Series
from etcray_bench.load.run import Prepared, conclude, prepare, run_load, run_part

__all__ = [
    "WORKLOADS",
    "CheckFailedError",
    "Checked",
    "ConnectError",
    "Latency",
    "Load",
    "LoadError",
    "LoadResult",
    "OperationResult",
    "Part",
    "Prepared",
    "Progress",
    "Series",
    "conclude",
    "prepare",
    "run_load",
    "run_part",
]
