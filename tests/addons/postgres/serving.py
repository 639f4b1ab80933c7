"""A gateway with a PostgreSQL port over a prepared store, and its clients."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
import psycopg
import pytest

from etcray.protocol.history import QueryReply, decode_query_request, encode
from etcray.protocol.spec import ListenAddress
from etcray_storage.history.rows import empty_sides
from etcray_storage.history.store import HistoryStore
from etcray_storage.query.messages import Query
from etcray_storage.query.workers.pool import QueryPool
from tests.gateway.serving import ServingGateway


class StoreChannel:
    """In place of the history actor. The store has revisions of its own, so nothing waits for a member."""

    def __init__(self, store: HistoryStore, pool: QueryPool) -> None:
        self.store = store
        self.pool = pool
        self.sides = empty_sides()
        self.running: dict[str, threading.Event] = {}
        self.count = 0

    async def query(self, encoded: bytes) -> bytes:
        request = decode_query_request(encoded)
        given = {
            name: value for name, value in msgspec.structs.asdict(request).items() if value or value == []
        }
        given.pop("readable_through", None)
        query = Query(**{name: value for name, value in given.items() if name in Query.__struct_fields__})
        self.count += 1
        self.running[query.query_id] = threading.Event()
        return await asyncio.shield(asyncio.to_thread(self._run, query))

    def _run(self, query: Query) -> bytes:
        snapshot = self.store.snapshot()
        try:
            answer = self.pool.run(query, snapshot, self.sides, self.running[query.query_id])
        finally:
            snapshot.release()
            del self.running[query.query_id]
        fields = msgspec.structs.asdict(answer)
        return encode(
            QueryReply(**{name: fields[name] for name in fields if name in QueryReply.__struct_fields__})
        )

    async def cancel(self, query_id: str) -> None:
        self.running.get(query_id, threading.Event()).set()
        self.pool.cancel(query_id)


class Port:
    """Opens a PostgreSQL port at the gateway."""

    def __init__(self, gateway: ServingGateway) -> None:
        self.gateway = gateway
        self.port = gateway.run(
            gateway.server.open_extra(ListenAddress(host="127.0.0.1", port=0, is_sql=True))
        )

    @property
    def channel(self) -> StoreChannel:
        return self.gateway.server.sql.channel

    def address(self, **options: object) -> str:
        defaults = {"host": "127.0.0.1", "port": self.port, "user": "ann", "dbname": "etcray"}
        return psycopg.conninfo.make_conninfo(**{**defaults, **options})

    def connect(self, *, autocommit: bool = True, **options: object) -> psycopg.Connection:
        return psycopg.connect(self.address(**options), autocommit=autocommit)

    def psql(self, *arguments: str, **options: object) -> str:
        """What it prints; it has to succeed without a word on standard error."""
        environment = {"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8"}
        command = [program("psql"), "-Xw", "-vON_ERROR_STOP=1", self.address(**options), *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=environment)
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout


def program(name: str) -> str:
    return shutil.which(name) or pytest.skip(f"no {name} on PATH")


@contextmanager
def serving(store: HistoryStore, pool: QueryPool | None = None, **options: object) -> Iterator[Port]:
    """`options` are those of `ServingGateway`."""
    workers = pool or QueryPool(store.directory, workers=1)
    try:
        with ServingGateway(**options) as gateway:
            gateway.server.sql.is_kept = True
            gateway.server.sql.channel = StoreChannel(store, workers)
            yield Port(gateway)
    finally:
        if pool is None:
            workers.close()
