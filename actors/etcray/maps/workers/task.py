"""One task of a job, as it runs in a Ray worker. It commits its results to the store, or returns them to the
driver, which writes the files."""

from __future__ import annotations

import asyncio
import math
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from etcray.client import Client, CodecError, ExhaustedError, NotAnsweredError, UnavailableError
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.client.objects.errors import is_permanent
from etcray.client.workers.failures import breaks_process, free_frames
from etcray.maps import encoding, records
from etcray.maps.errors import MapError
from etcray.maps.options import Options
from etcray.maps.records import Job, Timing
from etcray.maps.tables import columns
from etcray.maps.tables.schemas import Type
from etcray.maps.workers import arguments, batches, calling, causes
from etcray.maps.workers.calling import Called
from etcray.maps.workers.pacer import Turns
from etcray_storage.errors import Code

COMMIT_SECONDS: Final = 1.0
"""The approximate interval between commits of results."""
TASK_SECONDS_MAX: Final = 2.0
"""A task that turns out slower starts no further call, and the driver spreads the rest."""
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


class Broken(Exception):
    """Ends a task whose process is unusable. Its argument is the exception that has shown this."""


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
    rows: columns.Rows | list[records.Result] | None = None
    """The results for the driver to write to files, with their table serialized. Or those that the task is
    known to have put into the store, so that the driver need not read them."""
    failures: dict[bytes, Failed] = field(default_factory=dict)
    suspects: set[bytes] = field(default_factory=set)
    """The ids of batches that raised. The driver sends each item again alone."""
    store_error: str = ""


def store_is_full(name: str, error: ExhaustedError, *, has_storage: bool = False) -> MapError:
    return MapError(
        f"the store refuses the writes of the job {name!r}: {error}. Its results so far are kept, and "
        f"map_results reads them. Free space or raise the quota{'' if has_storage else ', and pass storage='}"
    )


class Handler:
    """Computes the batches that one worker gets of one run. For an async function, it is created on the
    event loop, and then called by many threads at once."""

    def __init__(
        self,
        client: Client,
        job: Job,
        options: Options,
        function: Any,
        verify: Callable[[], None],
        pacer: Any = None,
    ) -> None:
        self._client = client
        self._job = job
        self._options = options
        self._turns = None if pacer is None else Turns(pacer)
        self._function = (
            partial(calling.plain, function)
            if options.concurrency is None
            else partial(calling.on_loop, asyncio.get_running_loop(), function)
        )
        self._verify = verify
        self._classes: dict[str, bytes] = {}
        self._stored_classes: set[str] = set()
        self._pending: list[tuple[bytes, bytes]] = []
        self._owners: dict[bytes, list[records.Result]] = {}
        """For each pending result, the rows of its task's outcome."""
        self._pending_bytes = 0
        self._timing = Timing()
        self._keeping = threading.Lock()
        """Guards the pending results, their timing and the classes."""
        self._committing = threading.Lock()
        self._commits = 0
        """How often the pending results were taken for a commit."""
        self._knows_shape = False
        """A batch has shown that the function does not exchange rows and columns."""

    def close(self) -> None:
        self._client.close()

    def __call__(self, work: Work) -> Outcome:
        outcome, step, codec = Outcome(), self._options.batch_size or 1, self._options.codec
        started = committed_at = time.monotonic()
        builder = None if work.schema is None else columns.Builder(codec, self._classes, work.schema)
        outcome.rows = [] if builder is None else None
        try:
            for at in range(0, len(work.items), step):
                goes_on = self._compute(work.items[at : at + step], builder, outcome)
                now = time.monotonic()
                if not goes_on or now - started >= TASK_SECONDS_MAX or outcome.result_bytes >= work.bytes_max:
                    break
                if self._pending_bytes >= steps.VALUE_BYTES_MAX or now - committed_at >= COMMIT_SECONDS:
                    self._commit()
                    committed_at = time.monotonic()
            self._commit()
            with self._keeping:
                if builder and (rows := builder.take()):
                    outcome.rows = rows._replace(
                        table=columns.serialized(rows.table), classes=dict(rows.classes)
                    )
        except (UnavailableError, NotAnsweredError) as error:
            outcome.store_error = f"its result could not be committed: {error}"
        except ExhaustedError as error:
            raise store_is_full(self._job.name, error) from None
        return outcome

    def _call(self, work: Items) -> Called:
        try:
            items = [arguments.unpack(argument) for _, _, argument in work]
        except Exception as error:
            return Called(error=error)
        argument = items if self._options.batch_size else items[0]
        timeout = self._options.timeout and self._options.timeout * len(items)
        called = None
        while called is None:  # a call that has missed its turn takes another
            called = self._function(argument, timeout, self._turns.wait() if self._turns else math.inf)
        return called

    def _compute(self, work: Items, builder: columns.Builder | None, outcome: Outcome) -> bool:
        """Call the function once. Returns False if the job is about to stop."""
        returned, raised, seconds = self._call(work)
        if raised is not None:
            return self._raised(work, raised, outcome)
        returned_at, is_batch = time.monotonic(), self._options.batch_size is not None
        values = batches.results_of(returned, len(work)) if is_batch else [returned]
        if len(work) > 1 and not self._knows_shape:
            if batches.may_be_transposed(returned, len(work)):
                return self._check_shape(work, builder, outcome)
            self._knows_shape = True
        goes_on, kept = True, 0
        with self._keeping:
            for (item_id, digest, _), value in zip(work, values, strict=True):
                try:
                    outcome.result_bytes += self._keep(item_id, digest, value, builder, outcome)
                    kept += 1
                except CodecError as error:
                    if breaks_process(error):
                        raise Broken(error) from None
                    goes_on &= self._fail(item_id, error, str(error), False, outcome)
            seconds += time.monotonic() - returned_at
            timing = Timing(kept, seconds, work[0][0].decode(), seconds / len(work))
            outcome.timing.add(timing)
            self._timing.add(timing)
        return goes_on

    def _check_shape(self, work: Items, builder: columns.Builder | None, outcome: Outcome) -> bool:
        """Check that the function returns rows and not columns, by calling it with a single item, for which
        the two shapes differ. Then compute the batch again, because that call may have changed the objects
        that the first one returned."""
        returned, raised, _ = self._call(work[:1])
        if raised is not None:
            return self._raised(work, raised, outcome)
        batches.results_of(returned, 1)
        self._knows_shape = True
        return self._compute(work, builder, outcome)

    def _raised(self, work: Items, error: Exception, outcome: Outcome) -> bool:
        if breaks_process(error):
            raise Broken(error)
        if len(work) == 1:
            may_retry = isinstance(error, self._options.retried) and not is_permanent(error)
            text = "".join(traceback.format_exception(error))
            return self._fail(work[0][0], error, text, may_retry, outcome)
        outcome.suspects.update(item_id for item_id, _, _ in work)
        free_frames(error)
        return True

    def _keep(
        self,
        item_id: bytes,
        digest: bytes | None,
        value: Any,
        builder: columns.Builder | None,
        outcome: Outcome,
    ) -> int:
        """Returns about the result's bytes. Raises CodecError."""
        if builder is not None:
            return builder.add(item_id, digest, value)
        data = encoding.encode(value, self._options.codec, self._classes)
        if len(data) > steps.VALUE_BYTES_MAX:
            raise CodecError(
                Code.INVALID_ARGUMENT,
                f"the result is {len(data):,} bytes as {self._options.codec}, and the store takes "
                f"{steps.VALUE_BYTES_MAX:,}: pass storage=, a directory or URL for the results",
            )
        self._pending.append((item_id, data))
        assert isinstance(outcome.rows, list), "results for files have a builder"
        self._owners[item_id] = outcome.rows
        self._pending_bytes += len(data)
        return len(self._job.name) + len(item_id) + len(data) + RESULT_OVERHEAD_BYTES

    def _fail(self, item_id: bytes, error: Exception, text: str, may_retry: bool, outcome: Outcome) -> bool:
        outcome.failures[item_id] = Failed(
            text[-records.ERROR_CHARACTERS_MAX :], may_retry, causes.pack(error)
        )
        free_frames(error)
        return may_retry or self._options.on_error == "collect"

    def _commit(self) -> None:
        """Threads that wait here share the next commit. If it fails, the driver misses their results."""
        commits = self._commits
        with self._committing:
            if self._commits == commits:
                self._commit_pending()

    def _commit_pending(self) -> None:
        self._verify()  # the function may have imported more
        with self._keeping:
            if not self._pending:
                return
            pending, owners, timing = self._pending, self._owners, self._timing
            self._pending, self._owners, self._pending_bytes, self._timing = [], {}, 0, Timing()
            self._commits += 1
            new = {name: data for name, data in self._classes.items() if name not in self._stored_classes}
        committing = records.commit_results(self._client._objects, self._job, pending, timing, new)
        for result in run(self._client, committing):
            owners[result[0]].append(result)
        self._stored_classes.update(new)
