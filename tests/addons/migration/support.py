"""A connection that can be cut, and short forms of what the tests do."""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Callable
from contextlib import suppress

from etcray.addons.migration.migrator import Migration, Status
from etcray.client import Client


class Proxy:
    """Forwards TCP connections on loopback. While `is_cut`, it closes them instead."""

    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self._server = (host, int(port))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.is_cut = False
        self.drops_answer: Callable[[], bool] = lambda: False
        """Asked before bytes from the server are passed on; True closes that connection."""
        self._is_closed = False
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def __enter__(self) -> Proxy:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        for thread in self._threads:
            thread.join()
        self._listener.close()

    def _accept(self) -> None:
        while not self._is_closed:
            if select.select([self._listener], [], [], 0.05)[0]:
                self._threads.append(threading.Thread(target=self._forward, args=self._listener.accept()[:1]))
                self._threads[-1].start()

    def _forward(self, client: socket.socket) -> None:
        with suppress(OSError), client, socket.create_connection(self._server) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while not self._is_closed and not self.is_cut:
                for end in select.select([client, server], [], [], 0.05)[0]:
                    data = end.recv(1 << 16)
                    if not data or self.is_cut or (end is server and self.drops_answer()):
                        return
                    (server if end is client else client).sendall(data)


def content(client: Client) -> list[tuple[bytes, bytes, int]]:
    return [(pair.key, pair.value, pair.lease) for pair in client.get_prefix("")]


def revisions(client: Client) -> tuple[int, list[tuple[bytes, int, int]]]:
    found = client.get_prefix("", keys_only=True)
    return found.revision, [(pair.key, pair.create_revision, pair.mod_revision) for pair in found]


def leases(client: Client) -> dict[int, int]:
    return {lease: client.find_lease(lease).ttl for lease in client.leases()}


def assert_identical(source: Client, target: Client) -> None:
    assert content(target) == content(source)
    assert revisions(target) == revisions(source)
    assert leases(target) == leases(source)


def until_movable(migration: Migration) -> Status:
    statuses: list[Status] = []
    migration.follow(lambda status: statuses.append(status) or status.can_move)
    return statuses[-1]


def migrate(source: Client, target: Client, *, overwrite: bool = False, **options: int) -> list[str]:
    """A whole migration; its messages."""
    told: list[str] = []
    with Migration(source, target, told.append, **options) as migration:
        migration.copy(overwrite=overwrite)
        until_movable(migration)
    return told
