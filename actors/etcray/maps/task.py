"""One batch of a job, as it runs in a Ray worker."""

from __future__ import annotations

import faulthandler
import signal
import sys
import time
import traceback
from collections.abc import Callable, Iterator, MutableSequence, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, NoReturn

from etcray.client import Client, CodecError, ExhaustedError, NotAnsweredError, UnavailableError
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.client.objects import codecs
from etcray.maps import arguments, causes, records, results
from etcray.maps.errors import MapError
from etcray.maps.records import Job, Timing

COMMIT_SECONDS: Final = 1.0
"""Results are committed after the first call that ends so long after the last commit."""
TASK_SECONDS_MAX: Final = 2.0
"""A task that turns out slower starts no further call, and the driver spreads the rest."""
TIMEOUT_GRACE_SECONDS: Final = 5.0
"""A call that does not react to its timeout for so long ends its worker."""

Work = Sequence[tuple[bytes, arguments.Argument]]
"""Ids and items."""


@dataclass(frozen=True, slots=True)
class Settings:
    client: Client
    job: Job
    codec: codecs.Codec
    folder: str | None
    batch_size: int | None
    timeout: float | None
    retried: tuple[type[BaseException], ...]
    stops_at_failure: bool


class Failed(NamedTuple):
    text: str
    may_retry: bool = False
    cause: bytes | None = None
    """The exception, from `causes.pack`; None if there was none."""


@dataclass(slots=True)
class Outcome:
    """Items that have no stored result and are not named here were not tried."""

    items: int = 0
    seconds: float = 0.0
    """The total time of the `items` that were computed."""
    failures: dict[bytes, Failed] = field(default_factory=dict)
    suspects: set[bytes] = field(default_factory=set)
    """The ids of batches that raised. The driver sends each item again alone."""
    store_error: str = ""


class _Expired(BaseException):
    """Not an Exception, so that the function's own handlers let it pass."""


def _expire(*_: object) -> NoReturn:
    raise _Expired


@contextmanager
def _time_limit(seconds: float) -> Iterator[None]:
    """Raise TimeoutError in the block after `seconds`. SIGALRM interrupts Python code and system calls; for
    any other code, faulthandler's watchdog ends the process after a grace period. The clock decides, so a
    block that catches the interruption times out too, whatever it then returns or raises."""
    before = signal.signal(signal.SIGALRM, _expire)
    faulthandler.dump_traceback_later(seconds + TIMEOUT_GRACE_SECONDS, exit=True, file=sys.__stderr__ or 2)
    deadline = time.monotonic() + seconds
    try:
        try:
            signal.setitimer(signal.ITIMER_REAL, seconds)
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
        if time.monotonic() >= deadline:
            raise _Expired
    except (_Expired, Exception, BaseExceptionGroup) as error:
        if not isinstance(error, _Expired) and time.monotonic() < deadline:
            raise
        raise TimeoutError(f"the call took longer than {seconds:g} s").with_traceback(
            error.__traceback__
        ) from None
    finally:
        faulthandler.cancel_dump_traceback_later()
        signal.signal(signal.SIGALRM, before)


def store_is_full(name: str, error: ExhaustedError) -> MapError:
    return MapError(
        f"the store refuses the writes of the job {name!r}: {error}. Its results so far are kept, and "
        "map_results reads them. Free space with delete_map, raise the quota, or pass storage="
    )


class Handler:
    """Computes and commits the batches that one worker gets of one run."""

    def __init__(
        self, settings: Settings, function: Callable[[Any], Any], verify: Callable[[], None]
    ) -> None:
        self._settings = settings
        self._function = function
        self._verify = verify
        self._classes: dict[str, bytes] = {}
        self._stored_classes: set[str] = set()
        self._pending: list[tuple[bytes, bytes]] = []
        self._pending_bytes = 0
        self._timing = Timing()

    def close(self) -> None:
        self._settings.client.close()

    def __call__(self, work: Work) -> Outcome:
        outcome, step = Outcome(), self._settings.batch_size or 1
        started = committed_at = time.monotonic()
        try:
            for at in range(0, len(work), step):
                goes_on = self._compute(work[at : at + step], outcome)
                now = time.monotonic()
                if not goes_on or now - started >= TASK_SECONDS_MAX:
                    break
                if self._pending_bytes >= steps.VALUE_BYTES_MAX or now - committed_at >= COMMIT_SECONDS:
                    self._commit()
                    committed_at = time.monotonic()
            self._commit()
        except (UnavailableError, NotAnsweredError) as error:
            outcome.store_error = f"its result could not be committed: {error}"
        except ExhaustedError as error:
            raise store_is_full(self._settings.job.name, error) from None
        return outcome

    def _call(self, items: list[Any]) -> Any:
        return self._function(items) if self._settings.batch_size else [self._function(items[0])]

    def _compute(self, work: Work, outcome: Outcome) -> bool:
        """One call of the function. False if the job is about to stop."""
        settings, started = self._settings, time.monotonic()
        try:
            items = [arguments.unpack(argument) for _, argument in work]
            if settings.timeout is None:
                values = self._call(items)
            else:
                with _time_limit(settings.timeout * len(items)):
                    values = self._call(items)
        except Exception as error:
            if len(work) == 1:
                may_retry = isinstance(error, settings.retried)
                return self._fail(work[0][0], error, traceback.format_exc(), may_retry, outcome)
            outcome.suspects.update(item_id for item_id, _ in work)
            return True
        if settings.batch_size is not None:
            _check_batch(values, len(work))
        goes_on, encoded = True, 0
        for (item_id, _), value in zip(work, values, strict=True):
            try:
                data = results.encode(value, settings.codec, settings.folder, self._classes)
            except CodecError as error:
                goes_on &= self._fail(item_id, error, str(error), False, outcome)
            else:
                self._pending.append((item_id, data))
                self._pending_bytes += len(data)
                encoded += 1
        seconds, timing = time.monotonic() - started, self._timing
        for total in (outcome, timing):
            total.items += encoded
            total.seconds += seconds
        if seconds / len(work) >= timing.slowest_seconds:
            timing.slowest, timing.slowest_seconds = work[0][0].decode(), seconds / len(work)
        return goes_on

    def _fail(self, item_id: bytes, error: Exception, text: str, may_retry: bool, outcome: Outcome) -> bool:
        outcome.failures[item_id] = Failed(
            text[-records.ERROR_CHARACTERS_MAX :], may_retry, causes.pack(error)
        )
        return may_retry or not self._settings.stops_at_failure

    def _commit(self) -> None:
        pending, timing, settings = self._pending, self._timing, self._settings
        self._pending, self._pending_bytes, self._timing = [], 0, Timing()
        self._verify()  # the function may have imported more
        new = {name: data for name, data in self._classes.items() if name not in self._stored_classes}
        run(
            settings.client,
            records.commit_results(settings.client._objects, settings.job, pending, timing, new),
        )
        self._stored_classes.update(new)


def _check_batch(values: Any, count: int) -> None:
    """A wrong shape is a fault of the function, and of no item. A type that may hold columns instead of
    rows is refused at any length, since the length can fit by chance."""
    kind = type(values)
    is_list = isinstance(values, MutableSequence | range) and not isinstance(values, bytearray)
    is_array = hasattr(kind, "__array__") and hasattr(kind, "__len__") and getattr(values, "ndim", 1) > 0
    if not (is_list or is_array) or hasattr(values, "columns"):
        advice = (
            ": for (labels, scores), return list(zip(labels, scores))" if isinstance(values, tuple) else ""
        )
        raise MapError(
            f"with batch_size, the function must return a list or array, not {kind.__name__}{advice}"
        )
    if len(values) != count:
        raise MapError(f"the function returned {len(values)} results for a batch of {count} items")
    if is_array and hasattr(values, "iloc") and list(values.index) != list(range(count)):
        raise MapError(
            f"the function returned a {kind.__name__} whose index is not the items' positions: return a "
            "list in the order of the items"
        )
