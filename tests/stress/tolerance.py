"""The errors that a busy cluster with restarts may give. Any other fails the run."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

import grpc

from etcray.client import errors as client
from etcray_storage import errors
from etcray_storage.errors import Code
from tests.stress.served import CommandError

T = TypeVar("T")

PATIENCE_SECONDS = 240

_CODES = {Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED}
_MESSAGES = {errors.COMPACTED.message, errors.REQUEST_TOO_MANY_REQUESTS.message}


class NotYetError(Exception):
    """Ask again."""


def tolerated(error: Exception) -> str | None:
    """A short name for it; None if it is a failure."""
    if isinstance(error, (NotYetError, CommandError)):  # an activity that never succeeds fails the run
        return str(error).strip().splitlines()[-1][:120]
    if isinstance(error, client.SqlError):
        return f"SQL: {error.reason}" if error.reason in ("busy", "timeout", "retention") else None
    if isinstance(error, client.EtcrayError):
        code, message = error.code, error.message
    elif isinstance(error, grpc.RpcError):
        code, message = Code(error.code().value[0]), error.details()
    else:
        return None
    is_tolerated = code in _CODES or message in _MESSAGES or isinstance(error, client.CompactedError)
    return message[:80] if is_tolerated else None


def patiently(call: Callable[[], T]) -> T:
    """Repeat a call that may be repeated, until it succeeds."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            return call()
        except Exception as error:
            if tolerated(error) is None:
                raise
            if time.monotonic() > deadline:
                raise AssertionError(f"no success within {PATIENCE_SECONDS} s") from error
        time.sleep(0.5)
