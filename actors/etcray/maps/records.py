# etcray: pure
"""The keys of a job, below /etcray/maps/NAME/. A job of format 2 has its results in the store. One of format
4 or 5 has them in a folder, and its keys only show its progress. In format 3 the keys `files/` say which
files count. A job of format 1 has only the first three keys, and can only be read and deleted.

job          the `Definition`. Each run writes it, and its mod revision fences the tasks of earlier runs
results/ID   one result, never overwritten. ID is the item's key, or its index with ten digits
failure      why the last run stopped
errors/ID    why an item failed in the last run
items/INDEX  format 2 without `key=`: the hashes of the 100 items from INDEX on, before their results
discarded    the index from which a stream of items was last restarted
count        the number of items, once it is known
timings/ID   the duration of the items of one commit, which begins with that item
run          the `RunStats` of the last run
driver       the `Driver` that is running the job, on its lease
classes/ID   a class that pickled results refer to
folders/ID   the path or URL of a folder that is deleted with the job
former/ID    a folder that the job has left. Its files stay, so a deletion warns of them
files/NAME   in place of `results/`: a `FileRecord`
committed    written with each change of `files/`
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

import msgspec

from etcray.client.compare import Condition, CreateRevision, ModRevision, Value
from etcray.client.core import steps
from etcray.client.core.requests import Delete, Nested, Operation, Put, Range
from etcray.client.core.steps import Context, Steps, as_range, as_txn, when
from etcray.client.errors import EtcrayError, ExhaustedError
from etcray.client.results import KeyValue, RangeResult, TxnResult
from etcray.client.values import prefix_end
from etcray.maps.errors import MapError
from etcray_storage.errors import REQUEST_TOO_LARGE, TOO_MANY_OPS

T = TypeVar("T")
Result = tuple[bytes, bytes]
"""An id and its encoded result."""

MAPS: Final = b"/etcray/maps/"
STORE_FORMAT: Final = 2
OLDER_FILES_FORMAT: Final = 3
FOLDER_FORMAT: Final = 4
"""From this format on, the folder is the record of a job."""
FILES_FORMAT: Final = 5
HASH_FORMAT: Final = 3
STATE_FORMAT: Final = 1
PARTS_MAX: Final = 500
"""Parts of a hash that are stored, to report which one has changed."""
ITEM_CLASS: Final = "the items' class "
"""How the name of such a class begins among `Definition.states`."""
FORMER_FOLDERS: Final = b"former/"
CURRENT_FOLDER: Final = b"folders/current"
CHUNK_ITEMS: Final = 100
CHUNK_BYTES: Final = CHUNK_ITEMS * 8
CHUNKS_PER_READ: Final = 1_000
KEYS_PER_READ: Final = 1_000
ERROR_CHARACTERS_MAX: Final = 8_000
INDEX_DIGITS: Final = 10
FULL_SECONDS_MAX: Final = 30.0
"""How long a write waits for a full store to have space again."""
FULL_POLL_SECONDS: Final = 0.5
_OVER_A_LIMIT: Final = (TOO_MANY_OPS.message, REQUEST_TOO_LARGE.message, "message larger than max")
"""Parts of the messages with which the store, or its gRPC server, refuses a request for its size."""


class Single(msgspec.Struct, frozen=True, array_like=True):
    """The hashes of an imported global that may differ with each import."""

    value: str
    unordered: str
    """That of its sorted items or characters."""
    fixed: str
    """That of what is left without times and random IDs."""
    module: str
    """That of its module's source."""


class Definition(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    format: int = 1
    id: str = ""
    """Random, and new whenever the results are discarded."""
    nonce: str = ""
    """Random, and new in each run."""
    function: str
    function_hash: str = ""
    """The hash is empty if the job has a version."""
    hash_format: int = 2
    """The rules by which the code was hashed. Only hashes of HASH_FORMAT can be compared."""
    version: str | None = None
    codec: str
    has_keys: bool = False
    parts: dict[str, str] = {}
    item_classes: dict[str, str] = {}
    state_format: int = 0
    """The rules by which the state of objects was hashed. It is 0 if that was not done."""
    state_hash: str = ""
    states: dict[str, str] = {}
    """The hashes of the named values that hold objects, and of the state of the items' classes."""
    singles: dict[str, Single] = {}
    items: int = 0
    """Only format 1 uses this."""
    folder: str = ""
    """From format 3 on. A file does not name its own folder, so that it can move."""


class FileRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    folder: str
    rows: int
    crc32: int = 0
    """Only format 3 uses this."""


class Driver(msgspec.Struct, frozen=True):
    host: str
    pid: int
    started: float
    thread: int


class RunStats(msgspec.Struct):
    seconds: float = 0.0
    items: int = 0
    """The number of items that this run has computed."""
    item_seconds: float = 0.0
    """The total time that these items spent in the function."""


class Timing(msgspec.Struct):
    items: int = 0
    seconds: float = 0.0
    slowest: str = ""
    slowest_seconds: float = 0.0

    def add(self, other: Timing) -> None:
        self.items += other.items
        self.seconds += other.seconds
        if other.slowest_seconds >= self.slowest_seconds:
            self.slowest, self.slowest_seconds = other.slowest, other.slowest_seconds


class Failure(msgspec.Struct, frozen=True):
    index: int | None
    error: str
    attempts: int = 1


class Job(msgspec.Struct, frozen=True):
    """A job's name, and the revision that fences the writes of one run."""

    name: str
    revision: int

    @property
    def prefix(self) -> bytes:
        return prefix_of(self.name)

    @property
    def is_current(self) -> Condition:
        return ModRevision(self.prefix + b"job") == self.revision


def replaced(name: str) -> MapError:
    return MapError(f"the job {name!r} was deleted or redefined, or another run has taken it over")


def prefix_of(name: str) -> bytes:
    return steps.object_prefix("maps", name)


def index_id(index: int) -> bytes:
    return b"%0*d" % (INDEX_DIGITS, index)


def decoded(pair: KeyValue | None, kind: type[T]) -> T | None:
    """Decode a key's value. Returns None if the key is missing or holds something else."""
    try:
        return None if pair is None else msgspec.json.decode(pair.value, type=kind)
    except msgspec.DecodeError:
        return None


def with_space(attempt: Callable[[], Steps[T]]) -> Steps[T]:
    """Repeat a write while the store is full: it may be about to compact old revisions."""
    for _ in range(int(FULL_SECONDS_MAX / FULL_POLL_SECONDS)):
        try:
            return (yield from attempt())
        except ExhaustedError as error:
            if "space exceeded" not in error.message:
                raise
        yield steps.Pause(FULL_POLL_SECONDS)
    return (yield from attempt())


def write(context: Context, job: Job, *operations: Operation) -> Steps[TxnResult]:
    """Commit idempotent operations. Raises MapError if the job no longer belongs to this run."""
    answer, _ = yield from with_space(partial(steps.commit, context, when(job.is_current).then(*operations)))
    if not answer.succeeded:
        raise replaced(job.name)
    return answer


def read(context: Context, job: Job, *ranges: Range) -> Steps[list[RangeResult]]:
    return list(map(as_range, (yield from write(context, job, *ranges)).responses))


def _fitted(batches: Iterable[Sequence[T]], send: Callable[[Sequence[T]], Steps[object]]) -> Steps[None]:
    """Send each batch. A store with lower limits than etcd's defaults gets it in parts, which are halved
    until they fit or have one element."""
    for batch in batches:
        at, size = 0, len(batch)
        while part := batch[at : at + size]:
            try:
                yield from send(part)
                at += size
            except EtcrayError as error:
                if len(part) == 1 or not any(text in error.message for text in _OVER_A_LIMIT):
                    raise
                size = (len(part) + 1) // 2


def _groups(things: Sequence[T]) -> list[Sequence[T]]:
    """Split into nested transactions. Their number and the length of the longest count together against the
    store's limit of operations, and that sum is least for a square."""
    size = math.isqrt(len(things) - 1) + 1
    return [things[at : at + size] for at in range(0, len(things), size)]


def define(context: Context, before: Job, definition: Definition, *, discards: bool) -> Steps[Job]:
    """Begin a run, or change its format. `before` has the revision of the stored definition, or 0."""
    prefix, value = before.prefix, msgspec.json.encode(definition)
    names, puts = [b"errors/", b"failure", b"run"], [Put(prefix + b"job", value)]
    if discards or definition.format == FILES_FORMAT:
        names += b"results/", b"items/", b"classes/"
    if discards:
        names += b"files/", b"count", b"timings/"
    if definition.format == FILES_FORMAT:
        puts.append(Put(prefix + CURRENT_FOLDER, definition.folder))
    elif discards:
        names.append(CURRENT_FOLDER)
    defining = when(before.is_current).then(*puts, *(Delete(prefix + name, prefix=True) for name in names))
    defining = defining.otherwise(Range(prefix + b"job"))
    answer, _ = yield from with_space(partial(steps.commit, context, defining))
    if answer.succeeded:
        return Job(before.name, answer.revision)
    for pair in as_range(answer.responses[0]):
        if pair.value == value:  # with this run's `nonce`, so only the first answer was lost
            return Job(before.name, pair.mod_revision)
    raise replaced(before.name)


def read_digests(context: Context, job: Job, start: int, end: int) -> Steps[bytes]:
    """The stored hashes of the items from `start`, a multiple of CHUNK_ITEMS; there may be fewer."""
    chunks: list[bytes] = []
    for at in range(start, end, CHUNK_ITEMS * CHUNKS_PER_READ):
        ends = at, min(at + CHUNK_ITEMS * CHUNKS_PER_READ, end)
        (page,) = yield from read(context, job, Range(*(job.prefix + b"items/" + index_id(n) for n in ends)))
        chunks += (pair.value for pair in page)
    return b"".join(chunks)


def write_digests(context: Context, job: Job, start: int, digests: bytes, stored: int) -> Steps[None]:
    """Store the items' hashes, except the first `stored` bytes, which are in the store already. A chunk only
    grows, also if a request arrives late."""
    offsets = range(stored - stored % CHUNK_BYTES, len(digests), CHUNK_BYTES) if len(digests) > stored else ()
    puts = (
        Nested(when(Value(key) > chunk).otherwise(Put(key, chunk)))
        for at in offsets
        for key in [job.prefix + b"items/" + index_id(start + at // CHUNK_BYTES * CHUNK_ITEMS)]
        for chunk in [digests[at : at + CHUNK_BYTES]]
    )
    yield from _fitted(
        steps.batches(puts, lambda _: 2 * CHUNK_BYTES), lambda some: write(context, job, *some)
    )


def discard_from(context: Context, job: Job, start: int, kept: bytes) -> Steps[None]:
    """Delete the results and hashes from this index on. `kept` has the hashes before it in its chunk. Call
    this at most once in a run."""
    folders = (job.prefix + name for name in (b"results/", b"items/", b"timings/"))
    deletes: list[Operation] = [Delete(folder + index_id(start), prefix_end(folder)) for folder in folders]
    deletes += [Put(job.prefix + b"items/" + index_id(start - start % CHUNK_ITEMS), kept)] if kept else []
    # The marker keeps a late copy of this request from deleting what the run has written since.
    marker = job.prefix + b"discarded"
    only_once = when(ModRevision(marker) < job.revision).then(*deletes, Put(marker, b"%d" % start))
    yield from write(context, job, Nested(only_once))


def discard_unless(context: Context, job: Job, is_kept: Callable[[bytes], bool]) -> Steps[None]:
    """Delete the results whose ids are not kept."""
    start = folder = job.prefix + b"results/"
    while True:
        (page,) = yield from read(
            context, job, Range(start, prefix_end(folder), limit=KEYS_PER_READ, keys_only=True)
        )
        keys = [pair.key for pair in page if not is_kept(pair.key[len(folder) :])]
        yield from _fitted(steps.batches(keys, len), lambda some: write(context, job, *map(Delete, some)))
        if not page.more:
            return
        start = page.kvs[-1].key + b"\0"


def former_folder_put(job: Job, folder: str) -> Put:
    return Put(
        job.prefix + FORMER_FOLDERS + hashlib.sha256(folder.encode()).hexdigest()[:16].encode(), folder
    )


def _are_consecutive(ids: Sequence[bytes]) -> bool:
    """Whether the ids, in any order, are indexes without a gap."""
    are_indexes = all(len(one) == INDEX_DIGITS and one.isdigit() for one in ids)
    return are_indexes and int(max(ids)) - int(min(ids)) < len(ids)


def fetch(context: Context, job: Job, ids: Sequence[bytes], *, has_keys: bool) -> Steps[dict[bytes, bytes]]:
    """The stored results among the ids. The caller limits their number, and so the size of the answer."""
    folder = job.prefix + b"results/"
    pages: list[RangeResult] = []

    def read_each(ranges: Sequence[Range]) -> Steps[None]:
        if len(ranges) <= steps.BATCH_ITEMS_MAX:  # a nested transaction would go through the log
            pages.extend((yield from read(context, job, *ranges)))
        else:
            answer = yield from write(context, job, *(Nested(when().then(*some)) for some in _groups(ranges)))
            pages.extend(as_range(page) for group in answer.responses for page in as_txn(group).responses)

    if not has_keys and _are_consecutive(ids):
        ranges = [Range(folder + min(ids), folder + max(ids) + b"\0")]
    else:
        ranges = [Range(folder + one) for one in ids]
    yield from _fitted(steps.large_batches(ranges), read_each)
    return {pair.key[len(folder) :]: pair.value for page in pages for pair in page}


def commit_results(
    context: Context,
    job: Job,
    results: Sequence[Result],
    timing: Timing,
    classes: Mapping[str, bytes],
) -> Steps[list[Result]]:
    """Store each result unless its id has one. A group of results is stored only if all of them are new.
    The results of any other group are sent again, each with its own condition.

    Returns the results of the stored groups. For any other id, only `fetch` tells what the store has."""
    for name, definition in classes.items():
        yield from write(context, job, _put_if_new(job.prefix + b"classes/", [(name.encode(), definition)]))
    folder, extra = job.prefix + b"results/", [timing_put(job, results[0][0], timing)]
    stored: list[Result] = []
    refused: list[Result] = []

    def size_of(result: Result) -> int:
        return 2 * (len(folder) + len(result[0])) + len(result[1])

    def in_groups(some: Sequence[Result]) -> Steps[None]:
        groups = _groups(some)
        answer = yield from write(context, job, *(_put_if_new(folder, group) for group in groups), *extra)
        extra.clear()
        for group, response in zip(groups, answer.responses, strict=False):
            if as_txn(response).succeeded:
                stored.extend(group)
            elif len(group) > 1:
                refused.extend(group)

    def singly(some: Sequence[Result]) -> Steps[TxnResult]:
        return write(context, job, *(_put_if_new(folder, [result]) for result in some))

    yield from _fitted(steps.batches(sorted(results), size_of, items_max=steps.GROUPED_ITEMS_MAX), in_groups)
    yield from _fitted(steps.batches(refused, size_of), singly)
    return stored


def timing_put(job: Job, first_id: bytes, timing: Timing) -> Put:
    return Put(job.prefix + b"timings/" + first_id, msgspec.json.encode(timing))


def change_files(context: Context, job: Job, previous: int, operations: Sequence[Operation]) -> Steps[int]:
    """Commit the operations once, and return the next call's `previous`; the first is the job's revision.
    Without the marker, a late copy of this request would bring back a file that has been merged since."""
    marker = job.prefix + b"committed"
    once = Nested(when(ModRevision(marker) < previous + 1).then(*operations, Put(marker, b"")))
    return (yield from write(context, job, once)).revision


def files_in(page: RangeResult) -> dict[str, FileRecord]:
    """Decode the file records of a page, by name. Raises MapError."""
    files = {}
    for pair in page:
        if (file := decoded(pair, FileRecord)) is None or file.rows < 1:
            raise MapError(f"{pair.key_text} does not describe a file of results: delete that key")
        files[pair.key_text.rpartition("/")[2]] = file
    return files


def read_files(context: Context, job: Job) -> Steps[dict[str, FileRecord]]:
    (page,) = yield from read(context, job, Range(job.prefix + b"files/", prefix=True))
    return files_in(page)


def _put_if_new(folder: bytes, values: Sequence[tuple[bytes, bytes]]) -> Nested:
    """Put all the values, each under its id, or none if one of the keys exists."""
    ids = [name for name, _ in values]
    if len(ids) > 1 and _are_consecutive(ids):
        are_new = [CreateRevision(folder + min(ids), folder + max(ids) + b"\0") == 0]
    else:
        are_new = [CreateRevision(folder + name) == 0 for name in ids]
    nested = Nested(when(*are_new))
    add = nested.message.request_txn.success.add
    for name, value in values:  # in place: a `Put` for each would take several times as long
        put = add().request_put
        put.key, put.value = folder + name, value
    return nested


def failure_put(key: bytes, failure: Failure) -> Put:
    text = failure.error[-ERROR_CHARACTERS_MAX:].encode(errors="replace").decode()
    return Put(key, msgspec.json.encode(Failure(failure.index, text, failure.attempts)))


@dataclass(frozen=True, slots=True)
class Summary:
    name: str
    state: str
    """running, done (also with collected errors), failed or stopped."""
    done: int
    total: int | None
    errors: int
    seconds: float | None
    """The duration of the last run."""
    seconds_per_item: float | None
    error: str
    """Why the last run stopped, or else the first error that it collected."""


def summarize(context: Context, name: str) -> Steps[Summary | None]:
    return _summary(name, (yield from steps.read(context, *_summary_ranges(name))))


def summarize_all(context: Context) -> Steps[list[Summary]]:
    names = yield from steps.object_names(context, MAPS)
    groups = yield from steps.read_groups(context, [_summary_ranges(name) for name in names])
    return [job for name, group in zip(names, groups, strict=True) if (job := _summary(name, group))]


def _summary_ranges(name: str) -> list[Range]:
    prefix = prefix_of(name)
    return [
        Range(prefix + b"results/", prefix=True, count_only=True),
        Range(prefix + b"files/", prefix=True),
        Range(prefix + b"errors/", prefix=True, limit=1),
        *(Range(prefix + key) for key in (b"job", b"count", b"run", b"driver", b"failure")),
    ]


def _summary(name: str, group: list[RangeResult]) -> Summary | None:
    results, files, errors, *singles = group
    job, count, run, driver, failure = (found.kvs[0] if found.kvs else None for found in singles)
    if (definition := decoded(job, Definition)) is None:
        return None
    total = definition.items if definition.format == 1 else decoded(count, int)
    stats, error = decoded(run, RunStats), decoded(failure or next(iter(errors), None), Failure)
    in_files = sum(file.rows for pair in files if (file := decoded(pair, FileRecord)))
    done = in_files if definition.format >= OLDER_FILES_FORMAT else results.count
    is_done = total is not None and done + errors.count >= total
    state = "running" if driver else "failed" if failure else "done" if is_done else "stopped"
    per_item = stats.item_seconds / stats.items if stats and stats.items else None
    seconds = stats.seconds if stats else None
    return Summary(name, state, done, total, errors.count, seconds, per_item, error.error if error else "")
