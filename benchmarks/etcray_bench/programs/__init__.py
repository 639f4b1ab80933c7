"""Demonstrations of what programs build on the client. Each starts a three-member cluster of its own.

    python -m etcray_bench.programs kills      # 100,000 items through map and a queue, 20 kills each
    python -m etcray_bench.programs waiters    # 2,500 waiters on 3 permits
    python -m etcray_bench.programs tasks      # short tasks that are given a client, beside an actor
    python -m etcray_bench.programs calls      # puts and gets of asyncio callers, beside another version
    python -m etcray_bench.programs soak       # sockets, threads and leases during 100,000 such tasks
    python -m etcray_bench.programs crawler    # a whole program, beside an actor
    python -m etcray_bench.programs adders     # 500 clients add to one counter, with 10 kills
    python -m etcray_bench.programs queues     # throughput beside ray.util.queue.Queue
    python -m etcray_bench.programs maps       # map beside a pool of Ray actors; the driver's memory
    python -m etcray_bench.programs cache      # reads through a cached view beside reads from the store
    python -m etcray_bench.programs sessions   # 10,000 sessions with leases and watches; a leader kill
    python -m etcray_bench.programs busy       # a joined Ray whose CPUs are all busy with tasks

They end with an error if a guarantee is violated. `victims` has the programs that the first two kill.
"""


class ViolationError(Exception):
    """A guarantee did not hold."""


def require(holds: object, what: str) -> None:
    if not holds:
        raise ViolationError(what)
