"""Sends the requests that are not gRPC, such as SQL queries, each on a connection of its own.

A request goes by HTTP/1.1, which gateways and most proxies speak. If the endpoint rejects that, as a proxy
for gRPC may, it is sent again by HTTP/2. So a request must change nothing.
"""

from __future__ import annotations

import http.client
import socket
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from etcray.client.core import forks, sockets
from etcray.client.core.http2 import Http2, Http2Call
from etcray.client.core.tls import Tls, server_name
from etcray.protocol.http2_frames import Fault
from etcray.support.terminal import harmless

RECEIVE_BYTES: Final = 256 * 1024
_WRONG_VERSION: Final = (426, 464, 505)
"""The statuses by which proxies reject HTTP/1.1. 464 is that of AWS's load balancer."""


class Request(NamedTuple):
    method: str
    path: str
    headers: Mapping[str, str] = {}
    body: bytes = b""
    response_bytes_max: int | None = None
    """The rest of a longer body is dropped."""


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str]
    """The names are in lower case."""
    body: bytes


class Exchange:
    """One request to one endpoint. `seconds` limits each wait for the server."""

    def __init__(self, endpoint: str, tls: Tls, seconds: float, connect_seconds: float | None = None) -> None:
        self.authority: Final = sockets.authority(endpoint)
        self._endpoint = endpoint
        self._tls = tls
        self._seconds = seconds
        self._connect_seconds = connect_seconds or seconds
        self._socket: socket.socket | None = None
        self._is_aborted = False

    def send(self, request: Request) -> Response:
        """Raises OSError, or ValueError for an invalid endpoint."""
        try:
            if (response := self._by_http1(request)).status not in _WRONG_VERSION:
                return response
            problem = f"status {response.status}"
        except http.client.IncompleteRead as error:
            raise ConnectionError("the connection ended before the response was complete") from error
        except OSError as error:
            is_dropped = isinstance(error, ConnectionResetError | BrokenPipeError | ssl.SSLEOFError)
            if not is_dropped and "no application protocol" not in str(error):
                raise
            problem = "the connection was closed"
        except http.client.HTTPException:  # its text has the bytes that came
            problem = "the endpoint speaks another protocol"
        try:
            return self._by_http2(request)
        except (ConnectionError, Fault) as error:
            raise ConnectionError(f"by HTTP/1.1: {problem}; by HTTP/2: {harmless(str(error))}") from error

    def abort(self) -> None:
        """Makes `send` fail in another thread, by closing its connection."""
        self._is_aborted = True
        if self._socket is not None:
            with suppress(OSError):  # it is closed already
                self._socket.shutdown(socket.SHUT_RDWR)

    @contextmanager
    def _connected(self, protocol: str) -> Iterator[socket.socket]:
        context = self._tls.context(self._endpoint, protocol)
        opened = socket.create_connection(sockets.host_and_port(self._endpoint), self._connect_seconds)
        if context is not None:
            with opened:
                opened = context.wrap_socket(opened, server_hostname=server_name(self._endpoint))
        with opened:
            forks.register_file(opened)
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            opened.settimeout(self._seconds)
            self._socket = opened
            if self._is_aborted:  # checked after the assignment, so that no `abort` is missed
                raise ConnectionAbortedError("the request was cancelled")
            yield opened

    def _by_http1(self, request: Request) -> Response:
        with self._connected("http/1.1") as opened:
            connection = http.client.HTTPConnection(self.authority)
            connection.sock = opened
            connection.request(request.method, request.path, request.body or None, request.headers)
            with connection.getresponse() as response:
                headers = {name.lower(): value for name, value in response.getheaders()}
                return Response(response.status, headers, response.read(request.response_bytes_max))

    def _by_http2(self, request: Request) -> Response:
        connection = Http2(self.authority, time.monotonic(), sockets.scheme(self._endpoint))
        headers = [(name.lower(), value) for name, value in request.headers.items()]
        call = Http2Call(request.path, (*headers, ("content-length", str(len(request.body)))), request.method)
        most = request.response_bytes_max
        with self._connected("h2") as opened:
            while not call.is_over and (most is None or len(call.incoming) < most):
                if connection.is_usable and not call.is_half_closed:
                    connection.begin(call, time.monotonic())
                    connection.send(call, request.body, is_last=True)
                opened.sendall(connection.out)
                connection.out.clear()
                if connection.is_done or not (data := opened.recv(RECEIVE_BYTES)):
                    raise ConnectionError("the connection was closed")
                connection.received(data, time.monotonic())
        if call.failure is not None:
            raise ConnectionError(call.failure.message)
        return Response(int(call.headers.get(":status", 0)), call.headers, bytes(call.incoming)[:most])
