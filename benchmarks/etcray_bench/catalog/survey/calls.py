"""The survey's rows for the clients."""

from __future__ import annotations

import inspect
from dataclasses import replace
from typing import Any, Final

import duckdb

from etcray.client import AsyncClient, AsyncWorker, Delete, Put, Version, Worker
from etcray_bench.catalog.survey import rows as r
from etcray_bench.catalog.survey.rows import (
    BATCH,
    BYTES,
    KEYS,
    ONE,
    SEVERAL,
    STORE,
    Case,
    Peer,
    Row,
    Step,
    Steps,
    gives_any,
    gives_n,
    shared,
    taken,
)
from etcray_storage.protocol.own_keys import is_receipt

LEFT_OUT: Final = {
    "It only makes a handle or a part of a request, within other rows": """Client.barrier Client.cached
        Client.counter Client.dict Client.election Client.limiter Client.lock Client.queue Client.semaphore
        Client.session Client.state Client.txn Dict.cached Txn.compare Txn.otherwise Txn.request Txn.then""",
    "It only reads or sets a flag in this process": """DictWatch.cancel GrantedLease.check
        GrantedLease.check_process GrantedLease.do_not_tell GrantedLease.has_ended GrantedLease.keep_for_life
        GrantedLease.loss GrantedLease.set_lost GrantedLease.tell_when_lost Lock.check Permit.check
        Session.check Watch.cancel Worker.check""",
    "It is `start` with a wait for a signal": "Worker.run",
    "It needs polars, which etcray does not install": "SqlResult.pl",
}


async def _done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def _entered(watch: Any) -> Any:
    return await watch.__aenter__() if hasattr(watch, "__aenter__") else watch.__enter__()


async def _watched(watch: Any, count: int) -> list[Any]:
    events = await taken(await _entered(watch), count)
    watch.cancel()
    return events


async def _drained(s: Case) -> int:
    count, messages = 0, s.queue.drain()
    while found := await taken(messages, 1):
        count += await _done(found[0].ack())
    return count


def _in_duckdb(s: Case) -> Any:
    return s.stack.enter_context(duckdb.connect()).read_parquet(str(s.path))


def _puts(s: Case) -> list[Put]:
    return [Put(s.prefix + key, value) for key, value in s.entries.items()]


def _has_text(s: Case) -> bool:
    return s.text in (s.it if isinstance(s.it, str) else s.it.text)


def _counts_n(s: Case) -> bool:
    return bool(s.it.count == s.n)


def _object_is_gone(s: Case) -> bool:
    """Only the receipt of the deletion is left."""
    kind = type(s.held).__name__.removeprefix("Async").lower()
    return all(is_receipt(pair.key) for pair in s.store.kv.get_prefix(f"/etcray/{kind}s/{s.name}/"))


def _on(make: Step, *steps: Step) -> list[Step]:
    """A preparation whose result is the handle, whatever the steps return."""

    def hold(s: Case) -> None:
        s.held = s.it

    return [make, hold, *steps, lambda s: s.held]


def _entry(s: Case) -> None:
    s.store.kv.put(s.key, f'"{s.text}"')


_GET: Final = Peer("get", lambda s: s.kv.get(s.key))
_PUT: Final = Peer("put", lambda s: s.kv.put(s.key, s.text), r.stores_text)
_DELETE: Final = Peer("delete", lambda s: s.kv.delete(s.key, prefix=True))
_RANGE: Final = Peer("get_prefix", lambda s: s.kv.get_prefix(s.key), gives_n, shared)
_NAMES: Final = Peer("keys_only", lambda s: s.kv.get_prefix(s.key, keys_only=True))
_COUNT: Final = Peer("count_only", lambda s: s.kv.get_prefix(s.key, count_only=True), _counts_n, shared)
_TXNS: Final = Peer("transactions", r.filled, r.stores_n, ())
_PUT_MANY: Final = Peer("put_many", lambda s: s.queue.put_many(s.entries.values()))
_WATCH: Final = Peer(
    "etcd's watch",
    lambda s: _watched(s.kv.watch(s.key, prefix=True, start_revision=s.revision, prev_kv=True), s.n),
    before=shared,
    on_etcd=True,
)
_DUCKDB: Final = Peer("DuckDB", lambda s: _in_duckdb(s).to_arrow_table())

_KEYS: Final = [
    Row("Client.put", lambda s: s.kv.put(s.key, s.text), r.stores_text, (), BYTES),
    Row("Client.get", lambda s: s.kv.get(s.key), _has_text, r.written, BYTES),
    Row("Client.get_prefix", lambda s: s.kv.get_prefix(s.key), gives_n, shared, KEYS),
    Row(
        "Client.range: count",
        lambda s: s.kv.range(s.key, prefix=True, count_only=True),
        _counts_n,
        shared,
        KEYS,
    ),
    Row(
        "Client.range: sorted",
        lambda s: s.kv.range(s.key, prefix=True, sort="mod", limit=1),
        _counts_n,
        shared,
        KEYS,
    ),
    Row("Client.scan", lambda s: taken(s.kv.scan(s.key, prefix=True), s.n + 1), gives_n, shared, KEYS),
    Row("Client.delete", lambda s: s.kv.delete(s.key, prefix=True), r.stores_none, r.filled, KEYS),
    Row(
        "Txn.commit",
        lambda s: s.kv.txn().compare(Version(s.key) == 0).then(*s.held).commit(),
        r.stores_n,
        _puts,
        BATCH,
    ),
    Row(
        "Client.compact",
        lambda s: s.kv.compact(s.held, physical=True),
        gives_any,
        r.compactable,
        KEYS,
        phase=r.LAST,
    ),
    Row("Client.status", lambda s: s.kv.status(), lambda s: s.it.leader),
    Row("Client.members", lambda s: s.kv.members(), gives_any),
    Row(
        "Client.close: after one get",
        [lambda s: s.held.get(s.key), lambda s: s.held.close()],
        _has_text,
        [r.written, lambda s: type(s.kv)(s.store.endpoint)],
        BYTES[:1],
    ),
    Row(
        "Client.watch",
        lambda s: _watched(s.kv.watch(s.key, prefix=True, start_revision=s.revision), s.n),
        gives_n,
        shared,
        KEYS,
    ),
    Row(
        "Watch.next_batch+started",
        [lambda s: _entered(s.held), lambda s: s.kv.put(s.key, s.text), lambda s: s.held.next_batch(10)],
        lambda s: s.it.events[0].kv.text == s.text,
        lambda s: s.kv.watch(s.key),
        BYTES,
    ),
    Row(
        "Client.request_progress",
        [lambda s: s.kv.request_progress(), lambda s: s.held.next_batch(10)],
        lambda s: not s.it.events,
        lambda s: _entered(s.kv.watch(s.key)),
    ),
    Row(
        "Client.watchers",
        lambda s: s.kv.watchers(),
        lambda s: s.it["/survey/"] >= s.n,
        lambda s: r.in_threads(
            lambda key: s.stack.enter_context(s.store.kv.watch(s.prefix + key)), s.entries
        ),
        SEVERAL,
        Peer("status", lambda s: s.kv.status(), gives_any, ()),
    ),
    Row(
        "CachedView.sync+close: with its load",
        [lambda s: s.held.sync(), lambda s: s.held.close()],
        gives_any,
        [shared, lambda s: s.kv.cached(s.prefix)],
        KEYS,
        _RANGE,
    ),
    Row(
        "CachedView.get: 1000 times",
        [lambda s: s.held.get(s.key + "000000")] * 1_000,
        lambda s: r.MARK in s.it.text,
        [shared, *_on(lambda s: s.kv.cached(s.prefix), lambda s: s.held.sync())],
        KEYS,
    ),
    Row(
        "CachedView.get_prefix",
        lambda s: s.held.get_prefix(),
        gives_n,
        [shared, *_on(lambda s: s.kv.cached(s.prefix), lambda s: s.held.sync())],
        KEYS,
        _RANGE,
    ),
]

_LEASE: Final[Steps] = [r.leased, lambda s: s.kv.find_lease(s.it)]
_LEADER: Final = _on(lambda s: s.kv.election(s.key), lambda s: s.held.campaign(s.text))
_PERMIT: Final = _on(lambda s: s.kv.semaphore(s.name, 3))
_BARRIER: Final = _on(lambda s: s.kv.barrier(s.name, 1), lambda s: s.held.wait())
_LIMITER: Final = _on(lambda s: s.kv.limiter(s.name, 2, 3_600), lambda s: s.held.acquire())


def _limiter_is_full(s: Case) -> bool:
    return bool(s.store.kv.limiter(s.name, 2, 3_600).try_acquire(cost=2))


_COORDINATION: Final = [
    Row("Client.lease", lambda s: s.kv.lease(60), lambda s: s.it.id),
    Row("Client.find_lease", lambda s: s.kv.find_lease(s.held), lambda s: s.it.id == s.held, r.leased),
    Row("Client.leases", lambda s: s.kv.leases(), lambda s: len(s.it) >= s.n, r.leases, SEVERAL),
    Row(
        "GrantedLease.keep_alive+keep_alive_once",
        [lambda s: s.held.keep_alive(), lambda s: s.held.keep_alive_once()],
        lambda s: s.it == 3_600,
        _LEASE,
    ),
    Row(
        "GrantedLease.time_to_live",
        lambda s: s.held.time_to_live(keys=True),
        lambda s: len(s.it.keys) == s.n,
        _LEASE,
        KEYS,
    ),
    Row("GrantedLease.revoke", lambda s: s.held.revoke(), r.stores_none, _LEASE, KEYS),
    Row(
        "Session.open+close",
        [lambda s: s.held.open(), lambda s: s.held.lease.id, lambda s: s.held.close()],
        lambda s: s.it not in s.store.kv.leases(),
        lambda s: s.kv.session(),
    ),
    Row("Lock.acquire", lambda s: s.kv.lock(s.key).acquire(), r.stores_n),
    Row(
        "Lock.release",
        lambda s: s.held.release(),
        r.stores_none,
        _on(lambda s: s.kv.lock(s.key), lambda s: s.held.acquire()),
    ),
    Row("Election.campaign", lambda s: s.held.campaign(s.text), r.stores_n, lambda s: s.kv.election(s.key)),
    Row(
        "Election.proclaim+leader",
        [lambda s: s.held.proclaim(s.text + "2"), lambda s: s.held.leader()],
        lambda s: s.it.text == s.text + "2",
        _LEADER,
    ),
    Row("Election.observe", lambda s: taken(s.held.observe(), 1), gives_n, _LEADER),
    Row(
        "Election.resign+close", [lambda s: s.held.resign(), lambda s: s.held.close()], r.stores_none, _LEADER
    ),
    Row("Semaphore.acquire", lambda s: s.held.acquire(), lambda s: s.it.fencing_token, _PERMIT),
    Row(
        "Permit.release",
        lambda s: s.held.release(),
        lambda s: s.store.kv.semaphore(s.name, 1).acquire(1),
        lambda s: s.kv.semaphore(s.name, 1).acquire(),
    ),
    Row(
        "Semaphore.delete",
        lambda s: s.held.delete(),
        _object_is_gone,
        _on(lambda s: s.kv.semaphore(s.name, 1), lambda s: s.held.acquire(), lambda s: s.it.release()),
    ),
    Row("Barrier.wait", lambda s: s.held.wait(), lambda s: s.it == 0, _BARRIER),
    Row("Barrier.reset", lambda s: s.held.reset(), _object_is_gone, _BARRIER),
    Row(
        "Limiter.acquire",
        lambda s: s.held.acquire(),
        lambda s: not s.store.kv.limiter(s.name, 2, 3_600).try_acquire(),
        _LIMITER,
        ONE,
        _PUT,
    ),
    Row("Limiter.try_acquire", lambda s: s.held.try_acquire(), gives_any, _LIMITER, ONE, _PUT),
    Row("Limiter.reset", lambda s: s.held.reset(), _limiter_is_full, _LIMITER, ONE, _PUT),
    Row("Limiter.delete", lambda s: s.held.delete(), _limiter_is_full, _LIMITER, ONE, _PUT),
]

_COUNTER: Final = _on(lambda s: s.kv.counter(s.name), lambda s: s.held.add())
_STATE: Final = _on(lambda s: s.kv.state(s.name), lambda s: s.held.load(), lambda s: s.held.save(s.text))
_READ: Final = replace(_GET, check=_has_text, before=r.written)
_WRITE: Final = replace(_PUT, before=())

_OBJECTS: Final = [
    Row("Dict.get", lambda s: s.dict.get("k"), _has_text, _entry, BYTES, _GET),
    Row(
        "Dict.contains",
        lambda s: s.dict.contains("k"),
        gives_any,
        _entry,
        BYTES,
        Peer("keys_only", lambda s: s.kv.range(s.key, keys_only=True)),
    ),
    Row("Dict.set", lambda s: s.dict.set("k", s.text), r.stores_text, (), BYTES, _PUT),
    Row("Dict.set: ttl", lambda s: s.dict.set("k", s.text, ttl=3_600), r.stores_text, (), BYTES, _PUT),
    Row("Dict.setdefault", lambda s: s.dict.setdefault("k", s.text), r.stores_text, (), BYTES, _PUT),
    Row(
        "Dict.modify",
        lambda s: s.dict.modify("k", lambda old: old + "2"),
        lambda s: s.it == s.text + "2",
        _entry,
        BYTES,
        _PUT,
    ),
    Row("Dict.pop", lambda s: s.dict.pop("k"), r.stores_none, _entry, BYTES, _DELETE),
    Row("Dict.delete", lambda s: s.dict.delete("k"), r.stores_none, _entry, BYTES, _DELETE),
    Row("Dict.set_many", lambda s: s.dict.set_many(s.entries), r.stores_n, (), KEYS, _TXNS),
    Row(
        "Dict.prepare_set",
        lambda s: [s.dict.prepare_set(*one) for one in s.entries.items()],
        gives_n,
        (),
        KEYS,
        Peer("Put", _puts),
    ),
    Row("Dict.get_many", lambda s: s.dict.get_many(s.entries.keys()), gives_n, shared, KEYS, _RANGE),
    Row("Dict.snapshot", lambda s: s.dict.snapshot(), gives_n, shared, KEYS, _RANGE),
    Row("Dict.sorted_keys", lambda s: s.dict.sorted_keys(), gives_n, shared, KEYS, _NAMES),
    Row("Dict.size", lambda s: s.dict.size(), gives_n, shared, KEYS, _COUNT),
    Row("Dict.clear", lambda s: s.dict.clear(), r.stores_none, r.filled, KEYS, _DELETE),
    Row(
        "Dict.watch", lambda s: _watched(s.dict.watch(start_revision=s.revision), s.n), gives_n, shared, KEYS
    ),
    Row(
        "CachedDict.sync+close: with its load and a snapshot",
        [lambda s: s.held.sync(), lambda s: s.held.snapshot(), lambda s: s.held.close()],
        gives_n,
        [shared, lambda s: s.dict.cached()],
        KEYS,
        _RANGE,
    ),
    Row("Counter.add", lambda s: s.held.add(), lambda s: s.it == 2, _COUNTER, ONE, _WRITE),
    Row("Counter.get", lambda s: s.held.get(), gives_n, _COUNTER, ONE, _READ),
    Row("Counter.delete", lambda s: s.held.delete(), _object_is_gone, _COUNTER, ONE, _WRITE),
    Row("State.load", lambda s: s.held.load(), _has_text, _STATE, BYTES, _READ),
    Row("State.peek", lambda s: s.held.peek(), _has_text, _STATE, BYTES, _READ),
    Row(
        "State.save",
        lambda s: s.held.save(s.text + "2"),
        lambda s: s.store.kv.state(s.name).peek() == s.text + "2",
        _STATE,
        BYTES,
        _WRITE,
    ),
    Row("State.delete", lambda s: s.held.delete(), _object_is_gone, _STATE, ONE, _WRITE),
]

_OPERATORS: Final = [
    Row("Dict.__getitem__", lambda s: s.dict["k"], _has_text, _entry, BYTES, _GET),
    Row("Dict.__contains__", lambda s: "k" in s.dict, gives_any, _entry, ONE, _GET),
    Row("Dict.__setitem__", lambda s: s.dict.__setitem__("k", s.text), r.stores_text, (), BYTES, _PUT),
    Row("Dict.__delitem__", lambda s: s.dict.__delitem__("k"), r.stores_none, _entry, ONE, _DELETE),
    Row("Dict.__len__", lambda s: len(s.dict), gives_n, shared, KEYS, _COUNT),
    Row("Dict.__bool__", lambda s: bool(s.dict), gives_any, shared, KEYS, _COUNT),
    Row("Dict.__iter__+keys", lambda s: list(s.dict.keys()), gives_n, shared, KEYS, _NAMES),
    Row("Dict.items", lambda s: list(s.dict.items()), gives_n, shared, KEYS, _RANGE),
    Row("Dict.values", lambda s: list(s.dict.values()), gives_n, shared, KEYS, _RANGE),
    Row("Dict.update", lambda s: s.dict.update(s.entries), r.stores_n, (), BATCH, _TXNS),
    Row(
        "Dict.popitem",
        lambda s: s.dict.popitem(),
        lambda s: s.count() == s.n - 1,
        r.filled,
        KEYS,
        Peer("delete", lambda s: s.kv.txn().then(Delete(s.key + "000000")).commit()),
    ),
]

_MESSAGE: Final[Steps] = [lambda s: s.queue.put(s.text), lambda s: s.queue.get()]
_MESSAGES: Final[Steps] = [r.queued, lambda s: s.queue.get_many(s.n)]


def _seen(s: Case) -> int:
    return s.store.kv.queue(s.name).put_new(s.entries.values())


def _forgot(s: Case) -> bool:
    return s.store.kv.queue(s.name).put_new([s.entries["k000000"]]) == 1


def _worker(s: Case) -> Any:
    kind = AsyncWorker if isinstance(s.kv, AsyncClient) else Worker
    return kind(s.queue, lambda message: None, concurrency=r.THREADS)


_QUEUES: Final = [
    Row("Queue.put", lambda s: s.queue.put(s.text), lambda s: s.stats().ready == 1, (), BYTES, _PUT),
    Row("Queue.put_many", lambda s: s.queue.put_many(s.entries.values()), r.readies_n, (), KEYS),
    Row("Queue.put_new", lambda s: s.queue.put_new(s.entries.values()), r.readies_n, (), KEYS, _PUT_MANY),
    Row(
        "Queue.put_new: all seen",
        lambda s: s.queue.put_new(s.entries.values()),
        lambda s: s.it == 0,
        _seen,
        (10, 2_000),
    ),
    Row(
        "Queue.prepare_put",
        lambda s: [s.queue.prepare_put(one) for one in s.entries.values()],
        gives_n,
        (),
        KEYS,
        Peer("Put", _puts),
    ),
    Row(
        "Queue.prepare_put_many",
        lambda s: s.queue.prepare_put_many(s.entries.values()),
        gives_any,
        (),
        KEYS,
        Peer("Put", _puts),
    ),
    Row(
        "Queue.prepare_put_new",
        lambda s: s.queue.prepare_put_new(s.entries.values()),
        gives_n,
        (),
        KEYS,
        Peer("Put", _puts),
    ),
    Row("Queue.forget", lambda s: s.queue.forget(s.entries["k000000"]), _forgot, _seen, ONE, _WRITE),
    Row("Queue.clear_seen", lambda s: s.queue.clear_seen(), _forgot, _seen, (10, 2_000)),
    Row("Queue.get", lambda s: s.queue.get(), lambda s: r.MARK in s.it.value, r.queued, KEYS),
    Row("Queue.get_many", lambda s: s.queue.get_many(s.n), gives_n, r.queued, BATCH),
    Row("Queue.ack_many", lambda s: s.queue.ack_many(s.held), r.empties_queue, _MESSAGES, BATCH),
    Row("Queue.close", lambda s: s.queue.close(), r.readies_n, _MESSAGES, BATCH),
    Row("Queue.drain", _drained, gives_n, r.queued, (2, 30)),
    Row("Message.ack", lambda s: s.held.ack(), r.empties_queue, _MESSAGE, BYTES, _WRITE),
    Row("Message.nack", lambda s: s.held.nack(), lambda s: s.stats().dead == 1, _MESSAGE, BYTES, _WRITE),
    Row(
        "Message.release", lambda s: s.held.release(), lambda s: s.stats().ready == 1, _MESSAGE, BYTES, _WRITE
    ),
    Row("Queue.stats", lambda s: s.queue.stats(), lambda s: s.it.ready == s.n, r.queued, KEYS),
    Row(
        "Queue.status",
        lambda s: s.queue.status(s.held[-1]),
        lambda s: s.it.state == "waiting",
        r.queued,
        KEYS,
    ),
    Row(
        "Queue.cancel",
        lambda s: s.queue.cancel(s.held[-1]),
        lambda s: s.stats().ready == s.n - 1,
        r.queued,
        KEYS,
    ),
    Row(
        "Queue.result",
        lambda s: s.queue.result("a"),
        _has_text,
        [lambda s: s.queue.put(1, id="a"), lambda s: s.queue.get(), lambda s: s.it.ack(result=s.text)],
        BYTES,
        _READ,
    ),
    Row(
        "Queue.discard",
        lambda s: s.queue.discard("a"),
        lambda s: s.store.kv.queue(s.name).status("a").state == "unknown",
        [lambda s: s.queue.put(1, id="a"), lambda s: s.queue.get(), lambda s: s.it.ack(result=s.text)],
    ),
    Row(
        "Queue.discard_all",
        lambda s: s.queue.discard_all(),
        lambda s: s.store.kv.queue(s.name).status("a").state == "unknown",
        [lambda s: s.queue.put(1, id="a"), lambda s: s.queue.get(), lambda s: s.it.ack(result=s.text)],
    ),
    Row("Queue.join", lambda s: s.queue.join(), gives_any, (), ONE, _READ),
    Row("Queue.items", lambda s: s.queue.items("dead", s.n), lambda s: len(s.it.items) == s.n, r.dead, BATCH),
    Row("Queue.dead_letters", lambda s: s.queue.dead_letters(s.n), gives_n, r.dead, BATCH),
    Row("Queue.retry_dead", lambda s: s.queue.retry_dead(), r.readies_n, r.dead, BATCH),
    Row("Queue.delete_dead", lambda s: s.queue.delete_dead(), r.empties_queue, r.dead, BATCH),
    Row("Queue.delete", lambda s: s.queue.delete(), r.empties_queue, r.queued, KEYS),
    Row("Client.queues: of all earlier rows", lambda s: s.kv.queues(), lambda s: s.name in s.it, r.queued),
    Row(
        "Worker.start+stop: until all is done",
        [lambda s: s.held.start(), lambda s: s.queue.join(), lambda s: s.held.stop()],
        r.empties_queue,
        [r.queued, _worker],
        SEVERAL,
    ),
]


def _converted(call: str, convert: Step, plain: Step) -> Row:
    """A query with the conversion of its result."""
    steps: Steps = [lambda s: s.kv.sql(s.sql), convert]
    return Row(call, steps, gives_n, r.recorded, STORE, Peer("DuckDB", plain), is_blocking_only=True)


_HISTORY: Final = [
    Row("Client.sql", lambda s: s.kv.sql(s.sql), gives_n, r.recorded, STORE, _DUCKDB),
    _converted("SqlResult.arrow", lambda s: s.it.arrow(), lambda s: _in_duckdb(s).to_arrow_table()),
    _converted(
        "SqlResult.fetchall",
        lambda s: s.it.fetchall(),
        lambda s: _in_duckdb(s).select("* REPLACE committed_at::TIMESTAMP AS committed_at").fetchall(),
    ),
    _converted("SqlResult.df", lambda s: s.it.df(), lambda s: _in_duckdb(s).df()),
    Row(
        "Client.duckdb",
        lambda s: s.kv.duckdb(),
        lambda s: len(s.stack.enter_context(s.it).sql(s.sql)) == s.n,
        r.recorded,
        STORE,
        replace(_DUCKDB, check=gives_n),
        phase=r.FIRST,
    ),
    Row(
        "Client.changes",
        lambda s: taken(s.kv.changes(s.key, s.revision - 1, follow=False), s.n + 1),
        gives_n,
        r.recorded,
        KEYS,
        _WATCH,
    ),
    Row(
        "Changes.poll",
        lambda s: s.kv.changes(s.key, s.revision - 1).poll(10),
        gives_any,
        r.recorded,
        ONE,
        _WATCH,
    ),
    Row(
        "Client.plan_restore",
        lambda s: s.kv.plan_restore(s.key, s.revision),
        lambda s: len(s.it.writes) == s.n,
        [r.replaced, lambda s: s.kv.sql("SELECT 1")],
        (10, 5_000),
        Peer(
            "two ranges",
            [lambda s: s.kv.get_prefix(s.key), lambda s: s.kv.get_prefix(s.key, revision=s.revision)],
            gives_n,
        ),
    ),
    Row(
        "RestorePlan.apply",
        lambda s: s.held.apply(),
        r.restores_n,
        [r.replaced, lambda s: s.kv.plan_restore(s.key, s.revision)],
        (10, 5_000),
        _TXNS,
    ),
]

_ROOT: Final[Steps] = [r.with_root, lambda s: type(s.kv)(s.store.endpoint, user="root", password="secret")]

_ACCESS: Final = [
    Row(
        "Auth.add_user+users",
        [lambda s: s.kv.auth.add_user(s.name), lambda s: s.kv.auth.users()],
        lambda s: s.name in s.it,
    ),
    Row(
        "Auth.add_role+roles",
        [lambda s: s.kv.auth.add_role(s.name), lambda s: s.kv.auth.roles()],
        lambda s: s.name in s.it,
    ),
    Row(
        "Auth.grant_role+user+revoke_role",
        [
            lambda s: s.kv.auth.grant_role(s.name, s.name),
            lambda s: s.kv.auth.user(s.name),
            lambda s: s.kv.auth.revoke_role(s.name, s.name),
        ],
        lambda s: s.name in s.it.roles,
        r.with_user,
    ),
    Row(
        "Auth.grant_permission+role+revoke_permission",
        [
            lambda s: s.kv.auth.grant_permission(s.name, "read", s.key),
            lambda s: s.kv.auth.role(s.name),
            lambda s: s.kv.auth.revoke_permission(s.name, s.key),
        ],
        lambda s: s.it.permissions,
        r.with_role,
    ),
    Row(
        "Auth.delete_user+delete_role",
        [lambda s: s.kv.auth.delete_user(s.name), lambda s: s.kv.auth.delete_role(s.name)],
        lambda s: s.name not in s.store.kv.auth.users(),
        r.with_user,
    ),
    Row("Auth.status", lambda s: s.kv.auth.status(), lambda s: not s.it.is_enabled),
    Row(
        "Auth.enable+token+change_password+disable",
        [
            lambda s: s.kv.auth.enable(),
            lambda s: s.held.auth.token(),
            lambda s: s.held.auth.change_password("root", "secret"),
            lambda s: s.held.auth.disable(),
            lambda s: s.held.close(),
        ],
        gives_any,
        _ROOT,
        phase=r.LAST,
    ),
]

ROWS: Final = [
    *_KEYS,
    *_COORDINATION,
    *_OBJECTS,
    *(replace(row, is_blocking_only=True) for row in _OPERATORS),
    *_QUEUES,
    *_HISTORY,
    *_ACCESS,
]
