"""What a supervisor leaves in Ray's head, so that a launcher can create its successor.

Ray restarts a supervisor only once it has declared its node dead, which may take a week. See
`launching.supervisors` for the other side.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Any, Final

import msgspec

from etcray.runtime import ray_private, ray_runtime

SUCCESSOR_VARIABLE: Final = "ETCRAY_SUPERVISOR_IS_SUCCESSOR"
"""Not an argument, because after a rollback Ray passes the same arguments to an earlier release."""
REPLACED_MAX: Final = 64
HEAD_SECONDS: Final = 2.0
CHECK_SECONDS: Final = 2.0


class SupervisorRecord(msgspec.Struct, frozen=True):
    actor: str
    """The supervisor's actor ID, which a restart by Ray does not change."""
    spec: bytes
    """Its first argument. The head has that anyway, as it has the runtime environment."""
    environment: dict[str, Any]
    replace_after_seconds: float


def is_successor() -> bool:
    return SUCCESSOR_VARIABLE in os.environ


def record_of_this_actor(spec: bytes) -> SupervisorRecord:
    return SupervisorRecord(ray_runtime.own_actor_id(), spec, ray_runtime.job_environment(), 0.0)


def keep(cluster: str, own: SupervisorRecord, replace_after: Callable[[], float]) -> None:
    """Keep the record current, and end this process once it has a successor: after a network cut, Ray may
    need minutes to deliver the kill. Raises MissingNameError."""
    stored = None
    while True:
        with ray_runtime.ignoring_ray_errors():
            if stored is not None and (found := read(cluster)) is not None and found.actor != own.actor:
                os._exit(0)
            if (own := msgspec.structs.replace(own, replace_after_seconds=replace_after())) != stored:
                ray_private.put_in_head(_key(cluster), msgspec.msgpack.encode(own), HEAD_SECONDS)
                stored = own
        time.sleep(CHECK_SECONDS)


def read(cluster: str) -> SupervisorRecord | None:
    """Raises Ray's errors, and MissingNameError."""
    value = ray_private.get_from_head(_key(cluster), HEAD_SECONDS)
    return msgspec.msgpack.decode(value, type=SupervisorRecord) if value else None


def note_replaced(cluster: str, actor: str) -> None:
    """Lets the holders of that supervisor's handle tell its replacement from a stop. Raises as `read`."""
    actors = [*replaced(cluster), actor][-REPLACED_MAX:]
    ray_private.put_in_head(_key(f"{cluster}/replaced"), " ".join(actors).encode(), HEAD_SECONDS)


def replaced(cluster: str) -> list[str]:
    """The actor IDs of the last supervisors that were replaced. Raises as `read`."""
    return ray_private.get_from_head(_key(f"{cluster}/replaced"), HEAD_SECONDS).decode().split()


def _key(cluster: str) -> bytes:
    return f"etcray/succession/{cluster}".encode()
