"""The Python client.

    from etcray.client import Client, Put, Version

    with Client("127.0.0.1:2379") as kv:
        kv.put("/jobs/17/state", "running")
        state = kv.get("/jobs/17/state")                   # KeyValue, or None
        free = Version("/jobs/18/owner") == 0
        taken = kv.txn().compare(free).then(Put("/jobs/18/owner", "worker-3")).commit()

`AsyncClient` has the same methods as coroutines. Both speak plain etcd v3, so they also work with a real
etcd; only `sql`, `duckdb`, `changes`, `plan_restore` and `watchers` need etcray. The manual is
actors/docs/python-client.md.

Retries
-------
The rules are those of etcd's Go client. A read that fails with Unavailable is sent to the next endpoint, with
a growing pause once all endpoints have failed. A write is resent only if it provably reached no server: there
was no connection, the server refused it unread, or it was not sent completely (`errors.Reach`). Otherwise its
outcome is unknown, and the client raises `NotAnsweredError`. Locks, elections and `objects` resend safely.

Packages
--------
    core        what both clients share: calls, retries, HTTP/2, and the logic of watches, leases and locks
    objects     the protocols of dictionaries, counters, limiters, semaphores, barriers, queues, actor state
    aio         the asyncio client
    generated   the blocking client, which `.build/blocking_client.py` generates from `aio`
    sync        its hand-written parts: sockets and threads
    workers     runs a function for the items of a queue, with either client

Modules
-------
    results, compare, values   results of calls; transaction conditions; keys and values as bytes
    users                      calls and results for users and roles
    errors                     the exceptions, and which one a status code and message become
    sql, time_zone             queries over HTTP; local_sql: the history in a local DuckDB connection
    changes                    the change feed's position and queries
    restoring                  the writes that return a prefix to a past state
    cache                      the copies of prefixes that a process keeps for its cached views
    watchers                   watcher counts

grpcio is not used: it is not fork-safe, and its errors do not say whether a request was sent. Watch
fragmentation is not supported: the events of one revision arrive in one message.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Final

from etcray.client.changes import Change
from etcray.client.compare import CreateRevision, Lease, ModRevision, Value, Version
from etcray.client.core.requests import Delete, Nested, Put, Range
from etcray.client.core.watching import WatchBatch, WatchEvent, WatchOptions
from etcray.client.errors import (
    AccessDeniedError,
    CacheTooLargeError,
    CompactedError,
    CorruptError,
    EtcrayError,
    ExhaustedError,
    FutureRevisionError,
    HistoryChangedError,
    HistoryGapError,
    InvalidRequestError,
    LeaseLostError,
    LockLostError,
    LockTimeoutError,
    NotAnsweredError,
    NotFoundError,
    NotLeaderError,
    PreconditionError,
    SqlError,
    StaleCacheError,
    UnavailableError,
    WatchCancelledError,
)
from etcray.client.generated.auth import Auth
from etcray.client.generated.cached_view import CachedView
from etcray.client.generated.change_feed import Changes
from etcray.client.generated.client import Client, Txn
from etcray.client.generated.containers import CachedDict, Counter, Dict, DictWatch, State
from etcray.client.generated.lease import GrantedLease, Session
from etcray.client.generated.limiter import Limiter
from etcray.client.generated.lock import Election, Lock
from etcray.client.generated.message import Message
from etcray.client.generated.queue import Queue
from etcray.client.generated.restore import RestorePlan
from etcray.client.generated.synchronization import Barrier, Permit, Semaphore
from etcray.client.objects.errors import (
    BarrierBrokenError,
    BrokenProcessError,
    CodecError,
    FencedError,
    ItemCancelledError,
    ItemExistsError,
    ItemFailedError,
    ItemNotFoundError,
    PermanentError,
    RateLimitedError,
    ResultTimeoutError,
    ValueTooLargeError,
)
from etcray.client.objects.queue_items import DeadLetter, QueueStats
from etcray.client.objects.queue_listing import ItemPage, ListedItem
from etcray.client.objects.queue_status import ItemStatus
from etcray.client.objects.rate_limits import Admission
from etcray.client.objects.updates import DictChange
from etcray.client.restoring import RestoreConflictError, RestoreIncompleteError, RestoreWrite
from etcray.client.results import (
    CompactResult,
    DeleteResult,
    KeyValue,
    Member,
    PutResult,
    RangeResult,
    StatusResult,
    TimeToLiveResult,
    TxnResult,
)
from etcray.client.sql import SqlResult
from etcray.client.sync.watch import Watch
from etcray.client.users import AuthStatus, Permission, Role, User

_ON_FIRST_USE: Final = {
    "aio.auth": ("AsyncAuth",),
    "aio.cached_view": ("AsyncCachedView",),
    "aio.change_feed": ("AsyncChanges",),
    "aio.client": ("AsyncClient", "AsyncTxn"),
    "aio.containers": ("AsyncCachedDict", "AsyncCounter", "AsyncDict", "AsyncDictWatch", "AsyncState"),
    "aio.lease": ("AsyncGrantedLease", "AsyncSession"),
    "aio.limiter": ("AsyncLimiter",),
    "aio.lock": ("AsyncElection", "AsyncLock"),
    "aio.message": ("AsyncMessage",),
    "aio.queue": ("AsyncQueue",),
    "aio.restore": ("AsyncRestorePlan",),
    "aio.synchronization": ("AsyncBarrier", "AsyncPermit", "AsyncSemaphore"),
    "aio.watch": ("AsyncWatch",),
    "workers.blocking": ("Worker",),
    "workers.worker": ("AsyncWorker",),
}
"""The modules that a program with only a blocking client does not load, and their public names."""

if TYPE_CHECKING:
    from etcray.client.aio.auth import AsyncAuth
    from etcray.client.aio.cached_view import AsyncCachedView
    from etcray.client.aio.change_feed import AsyncChanges
    from etcray.client.aio.client import AsyncClient, AsyncTxn
    from etcray.client.aio.containers import (
        AsyncCachedDict,
        AsyncCounter,
        AsyncDict,
        AsyncDictWatch,
        AsyncState,
    )
    from etcray.client.aio.lease import AsyncGrantedLease, AsyncSession
    from etcray.client.aio.limiter import AsyncLimiter
    from etcray.client.aio.lock import AsyncElection, AsyncLock
    from etcray.client.aio.message import AsyncMessage
    from etcray.client.aio.queue import AsyncQueue
    from etcray.client.aio.restore import AsyncRestorePlan
    from etcray.client.aio.synchronization import AsyncBarrier, AsyncPermit, AsyncSemaphore
    from etcray.client.aio.watch import AsyncWatch
    from etcray.client.workers.blocking import Worker
    from etcray.client.workers.worker import AsyncWorker
else:

    def __getattr__(name: str) -> object:
        for module, names in _ON_FIRST_USE.items():
            if name in names:
                globals()[name] = found = getattr(import_module(f"{__name__}.{module}"), name)
                return found
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = [
    "AccessDeniedError",
    "Admission",
    "AsyncAuth",
    "AsyncBarrier",
    "AsyncCachedDict",
    "AsyncCachedView",
    "AsyncChanges",
    "AsyncClient",
    "AsyncCounter",
    "AsyncDict",
    "AsyncDictWatch",
    "AsyncElection",
    "AsyncGrantedLease",
    "AsyncLimiter",
    "AsyncLock",
    "AsyncMessage",
    "AsyncPermit",
    "AsyncQueue",
    "AsyncRestorePlan",
    "AsyncSemaphore",
    "AsyncSession",
    "AsyncState",
    "AsyncTxn",
    "AsyncWatch",
    "AsyncWorker",
    "Auth",
    "AuthStatus",
    "Barrier",
    "BarrierBrokenError",
    "BrokenProcessError",
    "CacheTooLargeError",
    "CachedDict",
    "CachedView",
    "Change",
    "Changes",
    "Client",
    "CodecError",
    "CompactResult",
    "CompactedError",
    "CorruptError",
    "Counter",
    "CreateRevision",
    "DeadLetter",
    "Delete",
    "DeleteResult",
    "Dict",
    "DictChange",
    "DictWatch",
    "Election",
    "EtcrayError",
    "ExhaustedError",
    "FencedError",
    "FutureRevisionError",
    "GrantedLease",
    "HistoryChangedError",
    "HistoryGapError",
    "InvalidRequestError",
    "ItemCancelledError",
    "ItemExistsError",
    "ItemFailedError",
    "ItemNotFoundError",
    "ItemPage",
    "ItemStatus",
    "KeyValue",
    "Lease",
    "LeaseLostError",
    "Limiter",
    "ListedItem",
    "Lock",
    "LockLostError",
    "LockTimeoutError",
    "Member",
    "Message",
    "ModRevision",
    "Nested",
    "NotAnsweredError",
    "NotFoundError",
    "NotLeaderError",
    "PermanentError",
    "Permission",
    "Permit",
    "PreconditionError",
    "Put",
    "PutResult",
    "Queue",
    "QueueStats",
    "Range",
    "RangeResult",
    "RateLimitedError",
    "RestoreConflictError",
    "RestoreIncompleteError",
    "RestorePlan",
    "RestoreWrite",
    "ResultTimeoutError",
    "Role",
    "Semaphore",
    "Session",
    "SqlError",
    "SqlResult",
    "StaleCacheError",
    "State",
    "StatusResult",
    "TimeToLiveResult",
    "Txn",
    "TxnResult",
    "UnavailableError",
    "User",
    "Value",
    "ValueTooLargeError",
    "Version",
    "Watch",
    "WatchBatch",
    "WatchCancelledError",
    "WatchEvent",
    "WatchOptions",
    "Worker",
]
