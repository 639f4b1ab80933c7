# etcray: pure
"""What becomes of an item when its attempt ends, for `with message:`, workers and Serve alike."""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from etcray.client.core.requests import Put
from etcray.client.errors import ExhaustedError
from etcray.client.objects.errors import PermanentError, is_permanent
from etcray.client.objects.queue_items import SECOND_NS, Item, Layout, delay_ns, text_of, traceback_of

RETRY_DELAY: Final = 1.0
RETRY_SECONDS_MAX: Final = 60
"""The pause before an item's next attempt doubles up to this, or stays at a longer `retry_delay`."""
JITTER_SHARE: Final = 0.25
INTERRUPTIONS_MAX: Final = 20
"""Further interruptions of an item count as failures: the cause may be a timeout."""


class Done(NamedTuple):
    result: Item | None = None


class Failed(NamedTuple):
    error: str
    traceback: str = ""
    delay: float | None = None
    """None is the item's own backoff."""
    is_final: bool = False


class Released(NamedTuple):
    delay: float = 0


class Interrupted(NamedTuple):
    """A release that the item counts. After `times_max` of them it is the `failure` instead."""

    failure: Failed
    times_max: float
    delay: float = 0


class Crashed(NamedTuple):
    """The item's process has died, or is broken. If another item may be the cause, this one is released as a
    suspect. Otherwise it has failed."""

    error: str
    traceback: str = ""


Ending = Done | Failed | Released | Interrupted | Crashed


def failure_of(error: BaseException) -> Failed:
    """A full queue can refuse every item of its backlog, and their tracebacks would fill the whole store."""
    traceback = "" if isinstance(error, ExhaustedError) else traceback_of(error)
    return Failed(text_of(error), traceback, is_final=is_permanent(error))


def unstorable(error: BaseException) -> PermanentError:
    """Another attempt would repeat the function's side effects, and return the same kind of value."""
    cure = "the result cannot be stored, so return another value, such as the path of a file"
    failure = PermanentError(f"{cure}. {text_of(error)}")
    failure.__cause__ = error
    return failure


def after_crash(layout: Layout, name: bytes, item: Item, crash: Crashed) -> list[Put]:
    """The retry has no delay, because starting another process already takes time."""
    if item.policy.is_shared:
        return layout.after_release(
            name, replace(item, is_suspect=True, interruptions=item.interruptions + 1)
        )
    return layout.after_failure(name, item, crash.error, None, crash.traceback)


def settlement(layout: Layout, name: bytes, item: Item, end: Ending, now_ns: int, draw: float) -> list[Put]:
    """The puts for an item whose attempt has ended, to be committed with the deletion of its active key.
    `draw` is a random number from 0 to 1, for the jitter of a retry's delay."""
    if isinstance(end, Done):
        return layout.after_success(name, item, end.result)
    if isinstance(end, Crashed):
        return after_crash(layout, name, item, end)
    if isinstance(end, Interrupted):
        if item.interruptions >= end.times_max:
            return settlement(layout, name, item, end.failure, now_ns, draw)
        item = replace(item, interruptions=item.interruptions + 1)
    if end.delay is None:
        first = item.policy.retry_delay_ns
        doubled = min(first * 2 ** min(item.attempts - 1, 64), RETRY_SECONDS_MAX * SECOND_NS)
        wait_ns = int(max(first, doubled) * (1 + JITTER_SHARE * draw))
    else:
        wait_ns = delay_ns(end.delay)
    due_ns = now_ns + wait_ns if wait_ns else None
    if not isinstance(end, Failed):
        return layout.after_release(name, item, due_ns)
    item = replace(item, is_last=item.is_last or end.is_final)
    return layout.after_failure(name, item, end.error, due_ns, end.traceback)
