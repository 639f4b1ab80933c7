"""One task of a job, as it runs in a Ray worker. It commits its results to the store, or returns them to the
driver, which writes the files."""

from __future__ import annotations

import faulthandler
import signal
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, NoReturn

from etcray.client import Client, CodecError, ExhaustedError, NotAnsweredError, UnavailableError
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.maps import encoding, records
from etcray.maps.errors import MapError
from etcray.maps.options import Options
from etcray.maps.records import Job, Timing
from etcray.maps.tables import columns
from etcray.maps.tables.schemas import Type
from etcray.maps.workers import arguments, batches, causes
from etcray_storage.errors import Code

COMMIT_SECONDS: Final = 1.0
"""The approximate interval between commits of results."""
TASK_SECONDS_MAX: Final = 2.0
"""A task that turns out slower starts no further call, and the driver spreads the rest."""
TIMEOUT_GRACE_SECONDS: Final = 5.0
"""A call that does not react to its timeout for so long ends its worker."""
RESULT_OVERHEAD_BYTES: Final = 80
"""The approximate size of a result in the store, without its value, its id and the name of its job."""

Items = Sequence[tuple[bytes, bytes | None, arguments.Argument]]
"""The items of a task, each after its id and its hash. Items with keys have no hash."""


class Work(NamedTuple):
    items: Items
    bytes_max: int
    """A task whose results have so many bytes starts no further call."""
    schema: Type | None
    """The job's schema so far; None if the task commits its results to the store."""


class Failed(NamedTuple):
    text: str
    may_retry: bool = False
    cause: bytes | None = None
    """The exception, from `causes.pack`; None if there was none."""


@dataclass(slots=True)
class Outcome:
    """Items that have no result and are not named here were not tried."""

    timing: Timing = field(default_factory=Timing)
    """The timing of the items that were computed."""
    result_bytes: int = 0
    rows: columns.Rows | None = None
    """The results for the driver to write to files, with their table serialized."""
    committed: list[records.Result] = field(default_factory=list)
    """Results that the task is known to have put into the store, so that the driver need not read them."""
    failures: dict[bytes, Failed] = field(default_factory=dict)
    suspects: set[bytes] = field(default_factory=set)
    """The ids of batches that raised. The driver sends each item again alone."""
    store_error: str = ""


class _Expired(BaseException):
    """Signals a timeout. It is not an Exception, so that the function's own handlers do not catch it."""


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


def store_is_full(name: str, error: ExhaustedError, *, has_storage: bool = False) -> MapError:
    return MapError(
        f"the store refuses the writes of the job {name!r}: {error}. Its results so far are kept, and "
        f"map_results reads them. Free space or raise the quota{'' if has_storage else ', and pass storage='}"
    )


class Handler:
    """Computes the batches that one worker gets of one run."""

    def __init__(
        self, client: Client, job: Job, options: Options, function: Any, verify: Callable[[], None]
    ) -> None:
        self._client = client
        self._job = job
        self._options = options
        self._function = function
        self._verify = verify
        self._classes: dict[str, bytes] = {}
        self._stored_classes: set[str] = set()
        self._pending: list[tuple[bytes, bytes]] = []
        self._pending_bytes = 0
        self._timing = Timing()
        self._rows: columns.Builder | None = None
        self._knows_shape = False
        """A batch has shown that the function does not exchange rows and columns."""

    def close(self) -> None:
        self._client.close()

    def __call__(self, work: Work) -> Outcome:
        outcome, step, codec = Outcome(), self._options.batch_size or 1, self._options.codec
        started = committed_at = time.monotonic()
        self._rows = None if work.schema is None else columns.Builder(codec, self._classes, work.schema)
        try:
            for at in range(0, len(work.items), step):
                goes_on = self._compute(work.items[at : at + step], outcome)
                now = time.monotonic()
                if not goes_on or now - started >= TASK_SECONDS_MAX or outcome.result_bytes >= work.bytes_max:
                    break
                if self._pending_bytes >= steps.VALUE_BYTES_MAX or now - committed_at >= COMMIT_SECONDS:
                    self._commit(outcome)
                    committed_at = time.monotonic()
            self._commit(outcome)
            if self._rows and (rows := self._rows.take()):
                outcome.rows = rows._replace(table=columns.serialized(rows.table))
        except (UnavailableError, NotAnsweredError) as error:
            outcome.store_error = f"its result could not be committed: {error}"
        except ExhaustedError as error:
            raise store_is_full(self._job.name, error) from None
        return outcome

    def _call(self, work: Items) -> Any:
        items, timeout = [arguments.unpack(argument) for _, _, argument in work], self._options.timeout
        with nullcontext() if timeout is None else _time_limit(timeout * len(items)):
            return self._function(items if self._options.batch_size else items[0])

    def _compute(self, work: Items, outcome: Outcome) -> bool:
        """Call the function once. Returns False if the job is about to stop."""
        started, is_batch = time.monotonic(), self._options.batch_size is not None
        try:
            returned = self._call(work)
        except Exception as error:
            return self._raised(work, error, outcome)
        values = batches.results_of(returned, len(work)) if is_batch else [returned]
        if len(work) > 1 and not self._knows_shape:
            if batches.may_be_transposed(returned, len(work)):
                return self._check_shape(work, outcome)
            self._knows_shape = True
        goes_on, kept = True, 0
        for (item_id, digest, _), value in zip(work, values, strict=True):
            try:
                outcome.result_bytes += self._keep(item_id, digest, value)
                kept += 1
            except CodecError as error:
                goes_on &= self._fail(item_id, error, str(error), False, outcome)
        seconds = time.monotonic() - started
        timing = Timing(kept, seconds, work[0][0].decode(), seconds / len(work))
        outcome.timing.add(timing)
        self._timing.add(timing)
        return goes_on

    def _check_shape(self, work: Items, outcome: Outcome) -> bool:
        """Check that the function returns rows and not columns, by calling it with a single item, for which
        the two shapes differ. Then compute the batch again, because that call may have changed the objects
        that the first one returned."""
        try:
            returned = self._call(work[:1])
        except Exception as error:
            return self._raised(work, error, outcome)
        batches.results_of(returned, 1)
        self._knows_shape = True
        return self._compute(work, outcome)

    def _raised(self, work: Items, error: Exception, outcome: Outcome) -> bool:
        if len(work) == 1:
            may_retry = isinstance(error, self._options.retried)
            return self._fail(work[0][0], error, traceback.format_exc(), may_retry, outcome)
        outcome.suspects.update(item_id for item_id, _, _ in work)
        return True

    def _keep(self, item_id: bytes, digest: bytes | None, value: Any) -> int:
        """Returns about the result's bytes. Raises CodecError."""
        if self._rows is not None:
            return self._rows.add(item_id, digest, value)
        data = encoding.encode(value, self._options.codec, self._classes)
        if len(data) > steps.VALUE_BYTES_MAX:
            raise CodecError(
                Code.INVALID_ARGUMENT,
                f"the result is {len(data):,} bytes as {self._options.codec}, and the store takes "
                f"{steps.VALUE_BYTES_MAX:,}: pass storage=, a directory or URL for the results",
            )
        self._pending.append((item_id, data))
        self._pending_bytes += len(data)
        return len(self._job.name) + len(item_id) + len(data) + RESULT_OVERHEAD_BYTES

    def _fail(self, item_id: bytes, error: Exception, text: str, may_retry: bool, outcome: Outcome) -> bool:
        outcome.failures[item_id] = Failed(
            text[-records.ERROR_CHARACTERS_MAX :], may_retry, causes.pack(error)
        )
        return may_retry or self._options.on_error == "collect"

    def _commit(self, outcome: Outcome) -> None:
        self._verify()  # the function may have imported more
        if not self._pending:
            return
        pending, timing = self._pending, self._timing
        self._pending, self._pending_bytes, self._timing = [], 0, Timing()
        new = {name: data for name, data in self._classes.items() if name not in self._stored_classes}
        committing = records.commit_results(self._client._objects, self._job, pending, timing, new)
        outcome.committed += run(self._client, committing)
        self._stored_classes.update(new)
