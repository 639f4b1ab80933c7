"""What the exception of a user's function means for its item and its process. Workers and `map` share it."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from contextlib import suppress
from traceback import walk_tb
from typing import Final

from etcray.client.objects.errors import BrokenProcessError

_FATAL_CUDA_ERROR: Final = re.compile(
    r"(CUDA (driver )?error|Triton Error \[CUDA\]): (device-side assert"
    r"|an illegal (memory access|instruction)"
    r"|misaligned address|unspecified launch failure|the launch timed out|uncorrectable (ECC|NVLink) error"
    r"|hardware stack error|invalid program counter|operation not supported on global/shared address space)"
)
"""After one of these, every CUDA call of the process fails. A lack of memory is not among them."""

_MAY_BE_SUSPENDED: Final = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


def breaks_process(error: BaseException) -> bool:
    """Whether `error`, or one that led to it, says that the process is unusable."""
    return any(isinstance(one, BrokenProcessError) or _is_fatal_in_cuda(one) for one in _chain(error))


def free_frames(error: BaseException) -> None:
    """Free the local variables that `error` and those that led to it keep alive. Their tracebacks are gone
    afterwards, so report the error first."""
    for one in _chain(error):
        for frame, _ in walk_tb(one.__traceback__):
            # Clearing a frame would close a coroutine that has caught the error and goes on.
            if not frame.f_code.co_flags & _MAY_BE_SUSPENDED:
                with suppress(RuntimeError):  # the frame is still running
                    frame.clear()
        BaseException.with_traceback(one, None)


def _is_fatal_in_cuda(error: BaseException) -> bool:
    texts = (part for part in error.args if isinstance(part, str))
    return isinstance(error, RuntimeError) and any(map(_FATAL_CUDA_ERROR.search, texts))


def _chain(error: BaseException) -> Iterator[BaseException]:
    """The error, its causes and contexts, and the members of groups, each once."""
    seen: set[int] = set()
    left: list[BaseException | None] = [error]
    while left:
        if (one := left.pop()) is not None and id(one) not in seen:
            seen.add(id(one))
            left += one.__cause__, one.__context__
            if isinstance(one, BaseExceptionGroup):
                left += one.exceptions
            yield one
