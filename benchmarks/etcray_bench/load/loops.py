"""Runs a coroutine to its end on uvloop, also when called from a notebook, whose own loop is running."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

import uvloop

Result = TypeVar("Result")


def run_loop(coroutine: Coroutine[Any, Any, Result]) -> Result:
    """KeyboardInterrupt cancels the coroutine, and is raised once that has ended."""
    if asyncio._get_running_loop() is None:
        result: Result = uvloop.run(coroutine)
        return result
    loop = uvloop.new_event_loop()
    task: asyncio.Task[Result] = loop.create_task(coroutine)
    try:
        with ThreadPoolExecutor(1, "load") as thread:
            try:
                thread.submit(loop.run_until_complete, task).result()
            finally:
                loop.call_soon_threadsafe(task.cancel)
        return task.result()
    finally:
        loop.close()
