"""Runs a coroutine to its end on uvloop, also when called from a notebook, whose own loop is running."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any, Final, TypeVar

import uvloop

Result = TypeVar("Result")

SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def run_loop(coroutine: Coroutine[Any, Any, Result]) -> Result:
    """KeyboardInterrupt cancels the coroutine, and is raised once that has ended."""
    if asyncio._get_running_loop() is not None:
        return _run_in_thread(coroutine)
    if threading.current_thread() is threading.main_thread():
        return _run_until_interrupted(coroutine)
    result: Result = uvloop.run(coroutine)
    return result


def _run_until_interrupted(coroutine: Coroutine[Any, Any, Result]) -> Result:
    """uvloop treats a KeyboardInterrupt in a protocol's callback as a lost connection, and goes on. So the
    signals that would raise one cancel the coroutine instead. A second signal raises at once."""
    numbers = [number for number in SIGNALS if signal.getsignal(number) is signal.default_int_handler]
    was_interrupted = False
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        loop = runner.get_loop()
        task = loop.create_task(coroutine)

        def interrupt(number: int, frame: FrameType | None) -> None:
            nonlocal was_interrupted
            if was_interrupted:
                raise KeyboardInterrupt
            was_interrupted = True
            loop.call_soon_threadsafe(task.cancel)

        try:
            for number in numbers:
                signal.signal(number, interrupt)
            return loop.run_until_complete(task)
        finally:
            for number in numbers:
                signal.signal(number, signal.default_int_handler)
            if was_interrupted:
                raise KeyboardInterrupt


def _run_in_thread(coroutine: Coroutine[Any, Any, Result]) -> Result:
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
