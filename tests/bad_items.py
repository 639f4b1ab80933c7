"""Bad items among healthy ones, and a model that imitates a GPU. Exactly the bad items may fail."""

import os
import random
import signal
import sys
import time
import weakref

from ray import cloudpickle

KINDS = ("kills", "breaks", "raises", "overlong", "unstorable", "permanent")
TIME_LIMIT = 1.0
"""Only an `overlong` item exceeds it. Leave that kind out where there is no time limit."""


def mixed(seed, kinds=KINDS, healthy=8):
    """Items `[kind, number]`: one of each kind, and healthy ones, in a random order."""
    chosen = [*kinds, *["healthy"] * healthy]
    random.Random(seed).shuffle(chosen)
    return [[kind, number] for number, kind in enumerate(chosen)]


def expected(items):
    """Each item's result, or None if it must fail."""
    return [number if kind == "healthy" else None for kind, number in items]


def check(queue, ids, items):
    """For a queue with `max_attempts=1`."""
    found = [(one.state, one.attempts) for one in map(queue.status, ids)]
    assert found == [("done" if kind == "healthy" else "failed", 1) for kind, _ in items]


class _Memory:
    pass


class _Unstorable:
    def __reduce__(self):
        raise OSError("this result cannot leave its process")


class Model:
    """Takes an item or its message. The device has room for `places` calls."""

    def __init__(self, places=1):
        self._places, self._taken = places, weakref.WeakSet()

    def __call__(self, item):
        from etcray import PermanentError

        kind, number = getattr(item, "value", item)
        self._taken.add(_memory := _Memory())
        if kind == "raises" or len(self._taken) > self._places:
            raise RuntimeError("CUDA out of memory")
        time.sleep(1.5 * TIME_LIMIT if kind == "overlong" else 0.02)
        if kind == "kills":
            os.kill(os.getpid(), signal.SIGKILL)
        if kind == "breaks":
            os.environ["BROKEN_DEVICE"] = "1"
        if "BROKEN_DEVICE" in os.environ:
            raise RuntimeError("CUDA error: device-side assert triggered")
        if kind == "permanent":
            raise PermanentError("this item is damaged")
        return _Unstorable() if kind == "unstorable" else number


cloudpickle.register_pickle_by_value(sys.modules[__name__])
