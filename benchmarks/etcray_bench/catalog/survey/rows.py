"""A row of the survey, and the preparations and checks that rows share."""

from __future__ import annotations

import http.client
import json
import secrets
from collections.abc import AsyncIterable, Callable, Iterable, Mapping, Sequence, Sized
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import KW_ONLY, dataclass, field
from functools import cache, cached_property
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any, Final

import duckdb

from etcray.client import Client, Put, QueueStats

ONE: Final = (1,)
BYTES: Final = (100, 1_000_000)
BATCH: Final = (10, 100)
SEVERAL: Final = (10, 300)
"""For things that take one request each to prepare."""
KEYS: Final = (10, 10_000)
STORE: Final = (10, 50_000)

FIRST: Final = -1
"""The phase of rows whose input is the whole store, to which the other rows add."""
LAST: Final = 1
"""The phase of rows that remove revisions which the others read."""

MARK: Final = "item-"
"""Each value has it once, so that values can be counted in any format."""
VALUE_BYTES: Final = 100
TXN_KEYS: Final = 125
THREADS: Final = 32
TIMEOUT_SECONDS: Final = 120
SELECT: Final = (
    "SELECT key_text, value_text, mod_revision, committed_at FROM history WHERE key_text LIKE '{}k%'"
)


@dataclass
class Store:
    """An etcray or an etcd, and what has been prepared in it for several rows."""

    kv: Client
    directory: Path
    tools: Path
    """The directory of etcd, etcdctl and etcdutl."""
    environment: Mapping[str, str] = field(default_factory=dict)
    """With it, a command finds the cluster `name`."""
    name: str = ""
    shared: dict[int, tuple[str, int]] = field(default_factory=dict)
    """By their number: the prefix of keys that are only read, and their first revision."""

    @property
    def endpoint(self) -> str:
        return self.kv.endpoints[0]


@cache
def _entries(count: int) -> dict[str, str]:
    random = Random(count)
    return {f"k{n:06}": (MARK + random.randbytes(VALUE_BYTES).hex())[: VALUE_BYTES - 2] for n in range(count)}


@cache
def _text(size: int) -> str:
    return (MARK + Random(size).randbytes(size // 2).hex())[:size]


class Case:
    """One use of a row, under a prefix of its own."""

    def __init__(self, store: Store, kv: Any, n: int, stack: ExitStack) -> None:
        self.store, self.n, self.stack = store, n, stack
        self.kv = kv
        """The client that is measured: blocking or asyncio."""
        self.name = secrets.token_hex(6)
        self.prefix = f"/survey/{self.name}/"
        self.path = store.directory / self.name
        self.text = _text(n)
        self.entries = _entries(min(n, STORE[-1]))
        self.revision = 0
        """The first revision of the prepared keys."""
        self.it: Any = None
        """The result of the latest step that had one."""
        self.held: Any = None
        """The same when the preparation ended."""

    @property
    def key(self) -> str:
        return self.prefix + "k"

    @property
    def sql(self) -> str:
        return SELECT.format(self.prefix)

    @cached_property
    def dict(self) -> Any:
        return self.kv.dict(self.prefix)

    @cached_property
    def queue(self) -> Any:
        return self.kv.queue(self.name, max_attempts=1)

    @cached_property
    def web(self) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(self.store.endpoint, timeout=TIMEOUT_SECONDS)
        return self.stack.enter_context(closing(connection))

    def count(self) -> int:
        return self.store.kv.get_prefix(self.key, count_only=True).count

    def stats(self) -> QueueStats:
        return self.store.kv.queue(self.name).stats()


Step = Callable[[Case], Any]
"""An awaitable result is awaited, so one step serves both clients."""
Steps = Step | Sequence[Step]


def listed(steps: Steps) -> Sequence[Step]:
    return [steps] if callable(steps) else steps


@dataclass(frozen=True)
class Peer:
    """Another way to do what a row does. What it leaves out is the row's."""

    name: str
    steps: Steps | None = None
    check: Step | None = None
    before: Steps | None = None
    on_etcd: bool = False


ETCD: Final = Peer("etcd", on_etcd=True)


@dataclass(frozen=True)
class Row:
    name: str
    """What is timed. `Lock.acquire+release` names two calls, and a colon begins a remark."""
    steps: Steps
    check: Step
    """Whether the result is right. Like `before`, it is not timed."""
    before: Steps = ()
    sizes: tuple[int, ...] = ONE
    peer: Peer = ETCD
    _: KW_ONLY
    phase: int = 0
    is_blocking_only: bool = False

    @property
    def covers(self) -> list[str]:
        first, *others = self.name.partition(":")[0].split("+")
        stem = first[: max(map(first.rfind, "./ ")) + 1]
        return [first, *(stem + other for other in others)]


# --- steps ----------------------------------------------------------------------------------------


async def taken(source: Any, count: int) -> list[Any]:
    """The first items of a blocking or an asynchronous iterator."""
    if not isinstance(source, AsyncIterable):
        return list(islice(source, count))
    items = []
    async for item in source:
        items.append(item)
        if len(items) == count:
            break
    return items


def in_threads(function: Callable[[Any], object], items: Iterable[Any]) -> list[Any]:
    with ThreadPoolExecutor(THREADS) as pool:
        return list(pool.map(function, items))


def filled(s: Case, lease: int = 0) -> None:
    """Write n keys with JSON values, in plain transactions."""
    puts = [Put(s.prefix + key, json.dumps(value), lease=lease) for key, value in s.entries.items()]
    for at in range(0, len(puts), TXN_KEYS):
        revision = s.store.kv.txn().then(*puts[at : at + TXN_KEYS]).commit().revision
        s.revision = s.revision or revision


def shared(s: Case) -> None:
    """As `filled`, for a row that only reads."""
    if s.n not in s.store.shared:
        filled(s)
        s.store.shared[s.n] = s.prefix, s.revision
    s.prefix, s.revision = s.store.shared[s.n]


def recorded(s: Case) -> None:
    """As `shared`, and the history has the keys. A Parquet file has the same rows, for DuckDB."""
    shared(s)
    s.path = s.store.directory / f"history-{s.n}.parquet"
    if not s.path.exists():
        with duckdb.connect() as connection:
            connection.from_arrow(s.store.kv.sql(s.sql).arrow()).write_parquet(str(s.path))


def replaced(s: Case) -> None:
    """Write n keys, and then other values. `revision` is the last one with the first values."""
    filled(s)
    s.revision = s.store.kv.get_prefix(s.key, count_only=True).revision
    s.entries = dict.fromkeys(s.entries, "wrong")
    filled(s)


def compactable(s: Case) -> int:
    """The revision at which a compaction discards n versions."""
    s.store.kv.compact(s.store.kv.put(s.prefix, "").revision, physical=True)
    replaced(s)
    return s.store.kv.get_prefix(s.key, count_only=True).revision


def written(s: Case) -> None:
    """Write one key with n bytes."""
    s.store.kv.put(s.key, s.text)


def leased(s: Case) -> int:
    """The id of a lease with n keys."""
    lease = s.store.kv.lease(3_600).id
    filled(s, lease)
    return lease


def leases(s: Case) -> None:
    in_threads(s.store.kv.lease, [3_600] * (s.n - len(s.store.kv.leases())))


def queued(s: Case) -> list[str]:
    return s.store.kv.queue(s.name).put_many(s.entries.values())


def finished(s: Case) -> list[str]:
    ids = queued(s)
    with s.store.kv.queue(s.name) as queue:
        for _ in range(0, s.n, BATCH[-1]):
            in_threads(lambda message: message.ack(result=1), queue.get_many())
    return ids


def dead(s: Case) -> None:
    with s.store.kv.queue(s.name, max_attempts=1) as queue:
        queue.put_many(s.entries.values())
        for _ in range(0, s.n, BATCH[-1]):
            in_threads(lambda message: message.nack("failed"), queue.get_many())


def with_role(s: Case) -> None:
    s.store.kv.auth.add_role(s.name)


def with_user(s: Case) -> None:
    with_role(s)
    s.store.kv.auth.add_user(s.name)


def with_root(s: Case) -> None:
    if "root" not in s.store.kv.auth.users():
        s.store.kv.auth.add_user("root", "secret")
        s.store.kv.auth.grant_role("root", "root")


# --- checks ---------------------------------------------------------------------------------------


def gives_n(s: Case) -> bool:
    return bool((len(s.it) if isinstance(s.it, Sized) else s.it) == s.n)


def gives_any(s: Case) -> bool:
    return bool(s.it)


def shows_n(s: Case) -> bool:
    return bool(s.it.count(MARK.encode()) == s.n)


def shows(text: str) -> Step:
    return lambda s: text.format(s=s).encode() in s.it


def stores_n(s: Case) -> bool:
    return s.count() == s.n


def stores_none(s: Case) -> bool:
    return s.count() == 0


def stores_text(s: Case) -> bool:
    return (pair := s.store.kv.get(s.key)) is not None and s.text in pair.text


def restores_n(s: Case) -> bool:
    return sum(MARK in pair.text for pair in s.store.kv.get_prefix(s.key)) == s.n


def readies_n(s: Case) -> bool:
    return s.stats().ready == s.n


def empties_queue(s: Case) -> bool:
    stats = s.stats()
    return stats.ready + stats.active + stats.dead == 0
