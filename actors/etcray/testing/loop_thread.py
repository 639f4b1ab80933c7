"""An event loop beside a test that blocks."""

from __future__ import annotations

import asyncio
import inspect
import threading
import warnings
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import uvloop

BLOCKING_CALLS_MAX: Final = 128
"""The threads of the loop's executor. A call to a member in the same process holds one while it waits."""


class LoopThread:
    """A loop that runs from its creation until `close`, as servers, leases and watches need it."""

    def __init__(self) -> None:
        self._loop = uvloop.new_event_loop()
        self._loop.set_default_executor(ThreadPoolExecutor(BLOCKING_CALLS_MAX, "loop-call"))
        self._thread = threading.Thread(target=self._loop.run_forever, name="loop", daemon=True)
        self._thread.start()

    def run(self, work: Coroutine[Any, Any, Any], timeout: float | None = 30) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(timeout)

    def call(self, function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Run this on the loop, to its end if it is a coroutine."""

        async def run() -> Any:
            outcome = function(*arguments, **options)
            return await outcome if inspect.isawaitable(outcome) else outcome

        return self.run(run(), None)

    def close(self) -> None:
        """Fails if something was left open."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)
        # Where its warning is an error, uvloop leaves the socket open and waits for it, beyond any time-out.
        with warnings.catch_warnings(record=True) as left_open:
            warnings.filterwarnings("always", "unclosed resource", ResourceWarning)
            self._loop.close()
        assert not left_open, [str(warning.message) for warning in left_open]
