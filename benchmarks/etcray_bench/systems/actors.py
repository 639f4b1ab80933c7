"""Looks into the actors of a cluster, from a process that is connected to its Ray."""

from __future__ import annotations

import os
import threading
from typing import Final

from etcray.runtime import ray_runtime

CALL_SECONDS_MAX: Final = 30.0


def threads_of(cluster: str) -> list[tuple[int, int, str]]:
    """The process id, thread id and name of every Python thread. The kernel does not know those names."""
    import ray

    def own_threads(_actor: object) -> list[tuple[int, int, str]]:
        return [(os.getpid(), one.native_id or 0, one.name) for one in threading.enumerate()]

    actors = map(ray_runtime.find_actor, ray_runtime.actor_names(f"{cluster}/"))
    calls = [actor.__ray_call__.remote(own_threads) for actor in actors if actor is not None]
    return [thread for found in ray.get(calls, timeout=CALL_SECONDS_MAX) for thread in found]
