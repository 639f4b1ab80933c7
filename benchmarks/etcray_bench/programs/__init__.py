"""Demonstrations of queues, semaphores and `Cluster.map`. Each starts a three-member cluster of its own.

    python -m etcray_bench.programs kills      # 100,000 items through map and a queue, 20 kills each
    python -m etcray_bench.programs waiters    # 2,500 waiters on 3 permits
    python -m etcray_bench.programs queues     # throughput beside ray.util.queue.Queue
    python -m etcray_bench.programs maps       # map beside a pool of Ray actors; the driver's memory

The first two end with an error if a guarantee is violated. `victims` has the programs that they kill.
"""


class ViolationError(Exception):
    """A guarantee did not hold."""


def require(holds: object, what: str) -> None:
    if not holds:
        raise ViolationError(what)
