# etcray: pure
"""The keys of a job, below /etcray/maps/NAME/:

job             the definition, as JSON; its mod revision fences the tasks
results/INDEX   one result, never overwritten
failure         why the last run stopped
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, Literal

import msgspec

from etcray.client.compare import CreateRevision, ModRevision
from etcray.client.objects import steps
from etcray.client.objects.steps import Context, Steps, when
from etcray.client.requests import Delete, Nested, Operation, Put, Range
from etcray.client.results import KeyValue

OnChange = Literal["error", "restart", "keep"]

KEYS_PER_READ: Final = 10_000
VALUES_PER_READ: Final = 250
FAILURE_CHARACTERS_MAX: Final = 8_000


class MapError(Exception):
    """The job stopped. Its committed results are kept, and the same call resumes it."""

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        # Not a class attribute: that would hide the value in the exception that `ray.get` raises.
        self.index: int | None = None
        """Of the item that failed, if one did."""


class MapChangedError(MapError):
    """A job of this name exists with another function, other items or another codec."""


class Definition(msgspec.Struct, frozen=True):
    function: str
    function_hash: str
    items: int
    items_hash: str
    codec: str


class Job(msgspec.Struct, frozen=True):
    """One run's right to commit results."""

    name: str
    revision: int

    @property
    def prefix(self) -> bytes:
        return prefix_of(self.name)

    def result_key(self, index: int) -> bytes:
        return self.prefix + b"results/%010d" % index

    def replaced(self) -> MapError:
        return MapError(f"the job {self.name!r} was deleted or redefined while this run was under way")


def prefix_of(name: str) -> bytes:
    return steps.object_prefix("maps", name)


def open_job(context: Context, name: str, wanted: Definition, on_change: OnChange) -> Steps[Job]:
    prefix, value = prefix_of(name), msgspec.json.encode(wanted)
    key = prefix + b"job"
    while (stored := (yield from steps.get(context, key))) is None or stored.value != value:
        writes: list[Operation] = [Put(key, value)]
        if stored is None or on_change == "restart":
            writes.append(Delete(prefix + b"results/", prefix=True))
        else:
            _check_change(name, stored, wanted, on_change)
        is_unchanged = ModRevision(key) == (stored.mod_revision if stored else 0)
        answer, is_resent = yield from steps.commit(context, when(is_unchanged).then(*writes))
        if answer.succeeded or is_resent:
            on_change = "error"  # two runs that disagree must not take turns
    yield from steps.commit(context, when().then(Delete(prefix + b"failure")))
    return Job(name, stored.mod_revision)


def _check_change(name: str, stored: KeyValue, wanted: Definition, on_change: OnChange) -> None:
    advice = 'Use another name, or pass on_change="restart" to discard its results'
    try:
        before = msgspec.json.decode(stored.value, type=Definition)
    except msgspec.DecodeError as error:
        raise MapChangedError(f"{stored.key_text} is not a job definition: {error}. {advice}") from None
    if (before.items, before.items_hash) != (wanted.items, wanted.items_hash):
        counts = f"{before.items:,} then, {wanted.items:,} now"
        raise MapChangedError(f"the job {name!r} was started with other items ({counts}). {advice}")
    if before.codec != wanted.codec:
        raise MapChangedError(f'the job {name!r} was started with codec="{before.codec}". {advice}')
    if on_change != "keep":
        raise MapChangedError(
            f"the function of the job {name!r} ({before.function}), or a value that it uses, has changed. "
            f'{advice}, or on_change="keep" to compute only the missing ones'
        )


def _spans(start: int, end: int, size: int) -> Iterator[tuple[int, int]]:
    return ((at, min(at + size, end)) for at in range(start, end, size))


def missing(context: Context, job: Job, indexes: Sequence[int]) -> Steps[list[int]]:
    """Those of the ascending `indexes` that have no result."""
    done: set[int] = set()
    for start, end in _spans(indexes[0], indexes[-1] + 1, KEYS_PER_READ) if indexes else ():
        (page,) = yield from steps.read(context, Range(*map(job.result_key, (start, end)), keys_only=True))
        done.update(int(pair.key.rpartition(b"/")[2]) for pair in page)
    return [index for index in indexes if index not in done]


def commit_results(context: Context, job: Job, results: Sequence[tuple[int, bytes]]) -> Steps[bool]:
    """False if the job is no longer this run's."""
    pairs = [(job.result_key(index), data) for index, data in results]
    for batch in steps.batches(pairs, lambda pair: 2 * len(pair[0]) + len(pair[1])):
        puts = (Nested(when(CreateRevision(key) == 0).then(Put(key, data))) for key, data in batch)
        is_current = ModRevision(job.prefix + b"job") == job.revision
        if not (yield from steps.commit(context, when(is_current).then(*puts)))[0].succeeded:
            return False
    return True


def note_failure(context: Context, job: Job, index: int | None, text: str) -> Steps[None]:
    error = text[-FAILURE_CHARACTERS_MAX:].encode(errors="replace").decode()
    put = Put(job.prefix + b"failure", msgspec.json.encode({"index": index, "error": error}))
    yield from steps.commit(context, when(ModRevision(job.prefix + b"job") == job.revision).then(put))


def read_results(context: Context, job: Job, count: int) -> Steps[list[KeyValue]]:
    found: list[KeyValue] = []
    for start, end in _spans(0, count, VALUES_PER_READ):
        definition, page = yield from steps.read(
            context, Range(job.prefix + b"job"), Range(job.result_key(start), job.result_key(end))
        )
        if [pair.mod_revision for pair in definition] != [job.revision] or len(page) != end - start:
            raise job.replaced()
        found += page
    return found
