"""A proxy on loopback that records HTTP requests, and refuses or ignores those that a test selects."""

from __future__ import annotations

import re
import socket
import socketserver
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import unquote

CHUNK_BYTES: Final = 64 * 1024

_REQUEST_LINE: Final = re.compile(rb"([A-Z]+) (/\S*) HTTP/1\.1\r\n")
"""The SDKs do not pipeline requests, so each begins a chunk."""


class Request(NamedTuple):
    method: str
    target: str
    """The path and the query, decoded."""


Selector = Callable[[Request], bool]


def everything(request: Request) -> bool:
    return True


def nothing(request: Request) -> bool:
    return False


class Proxy(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 64

    def __init__(self, upstream_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.port: Final = self.server_address[1]
        self.upstream_port: Final = upstream_port
        self.requests: list[Request] = []
        self.refuses: Selector = nothing
        """These get status 403, with a message that repeats the request."""
        self.ignores: Selector = nothing
        """These get no answer."""
        self.pause_seconds = 0.0
        """The delay of each chunk from a client."""
        self.clients: set[socket.socket] = set()
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()
        for client in list(self.clients):
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)


class _Connection(socketserver.BaseRequestHandler):
    server: Proxy

    def handle(self) -> None:
        self.server.clients.add(self.request)
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.upstream_port)) as store:
            for side in (store, self.request):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._pass_answers, args=(store,), daemon=True).start()
            try:
                self._pass_requests(store)
            finally:
                store.shutdown(socket.SHUT_RDWR)
        self.server.clients.discard(self.request)

    def _pass_requests(self, store: socket.socket) -> None:
        proxy, is_passed = self.server, True
        while chunk := self.request.recv(CHUNK_BYTES):
            if line := _REQUEST_LINE.match(chunk):
                request = Request(line[1].decode(), unquote(line[2].decode()))
                proxy.requests.append(request)
                if is_refused := proxy.refuses(request):
                    self.request.sendall(_refusal(request, line[2].decode()))
                is_passed = not is_refused and not proxy.ignores(request)
                if b"\r\ncontent-length: 0\r\n" in chunk.lower():
                    # Azure's SDK misses an answer that arrives together with "100 Continue".
                    chunk = chunk.replace(b"\r\nexpect: 100-continue\r\n", b"\r\n")
            if is_passed:
                time.sleep(proxy.pause_seconds)
                store.sendall(chunk)

    def _pass_answers(self, store: socket.socket) -> None:
        with suppress(OSError):
            while chunk := store.recv(CHUNK_BYTES):
                self.request.sendall(chunk)
            self.request.shutdown(socket.SHUT_RDWR)


def _refusal(request: Request, encoded: str) -> bytes:
    message = f"refused {encoded} ({request.target})".replace("&", "&amp;")
    body = f"<Error><Code>AccessDenied</Code><Message>{message}</Message></Error>".encode()
    head = "HTTP/1.1 403 Forbidden\r\nConnection: close\r\n"
    if request.method == "HEAD":
        return f"{head}Content-Length: 0\r\n\r\n".encode()
    return f"{head}Content-Type: application/xml\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
