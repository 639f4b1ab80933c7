"""The load generator: drives anything that speaks the etcd v3 API, and checks what it wrote.

    from etcray_bench.load import Load, run_load
    result = run_load(Load(endpoints=("127.0.0.1:2379",), workload="put", clients=64))

The generator must not be what is measured: it runs on the same few cores as the servers. `connection` writes
prepared bytes with a stream number filled in; `messages` prepares whole requests, with places for keys,
stamps and revisions; `single_key` makes no objects for puts and gets of one key. HPACK is used as real
clients use it. Every result names the generator's own share.

What a figure means
-------------------
- Closed loop: N logical clients, each with one operation under way. The rate and the latency belong
  together.
- Open loop (`rate`): operations are meant to begin at moments of a schedule that knows nothing of the
  store. Latency runs from that moment, so that a pause is in every operation that it delayed (coordinated
  omission). What still waits for a client at the end counts with its wait.
- An operation may be several requests: its latency is that of all. Nothing counts before the warm-up is
  over.

What is checked
---------------
Every value begins with a stamp: key, writer, and the writer's sequence number. The `ledger` knows from the
answers' revisions who wrote each key last, and how often. During the run every value that is read must be
one that was written, and a linearizable read not older than what was acknowledged before it began. After
the run every key, version and lease is compared, and watchers got every change once, in order: a difference
raises `CheckFailedError`. With `tolerate_failures`, a write without an answer may have happened or not.

    options              what a load is; all that can vary
    connection           HTTP/2 as cheap as it gets; access: where to, with certificates and a user
    keys, messages       which key comes next, values, and requests as prepared bytes
    clients              a logical client, and the kinds of operations that it does
    single_key           puts and gets of one key; operations: all others, as generators
    workloads            which operations in which shares; kubernetes: what an API server does
    watching             watchers of all that is written; watch_idle: the memory of those that wait
    arrivals, driver     when operations begin; closed loop, open loop, lost connections
    recorder, tally      what is noted in the run; latency, histogram: its distribution
    ledger, check        what must be in the store, and whether it is
    preparation          what is done before and after: empty, preload, revoke
    run, processes       one load from beginning to end, in one process or several
    result, show         what came out, and how the command prints it

What it leaves out: tokens that run out, watchers that are slow or begin in the past.
"""

from etcray_bench.load.check import Checked
from etcray_bench.load.errors import CheckFailedError, ConnectError, LoadError
from etcray_bench.load.latency import Latency
from etcray_bench.load.options import WORKLOADS, Load
from etcray_bench.load.result import LoadResult, OperationResult, Part, Series
from etcray_bench.load.run import Prepared, Progress, conclude, prepare, run_load, run_part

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
