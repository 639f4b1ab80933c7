"""The start and the end of the Serve replica in which a consumer runs."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any

import ray
from ray.serve import get_replica_context
from ray.serve.exceptions import RayServeException

from etcray.runtime.ray_private import has_user_config


def when_configured(deployment: Any, start: Callable[[], None]) -> None:
    """Call `start` at once, or, if Serve is about to call `reconfigure`, whenever that has succeeded."""
    own: Any = getattr(deployment, "reconfigure", None)
    if own is None or not _will_be_called(own):
        start()
        return

    async def start_after(call: Awaitable[Any]) -> None:
        await call
        start()

    @wraps(own)  # Serve passes `rank` only if the signature has it
    def reconfigure(*args: Any, **kwargs: Any) -> Any:
        result = own(*args, **kwargs)
        return start_after(result) if inspect.isawaitable(result) else start()

    @wraps(own)
    async def reconfigure_async(*args: Any, **kwargs: Any) -> None:
        await reconfigure(*args, **kwargs)

    deployment.reconfigure = reconfigure_async if inspect.iscoroutinefunction(own) else reconfigure


def end(reason: str) -> None:
    """End this replica's actor, so that it fails Serve's next health check and is replaced. A `check_health`
    method would not do: Serve runs it on the loop of the async handlers, which may block for long."""
    if _context() is not None:
        logging.getLogger("ray.serve").error("this replica ends, because %s", reason)
        ray.kill(ray.get_runtime_context().current_actor)


def _will_be_called(reconfigure: Callable[..., Any]) -> bool:
    if (context := _context()) is None:
        return False
    if has_user_config(context):
        return True
    return hasattr(context, "rank") and "rank" in inspect.signature(reconfigure).parameters


def _context() -> Any:
    """None outside a replica."""
    try:
        return get_replica_context()
    except RayServeException:
        return None
