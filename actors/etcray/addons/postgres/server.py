"""Accepts connections and handles TLS, the startup message, login and cancel requests."""

from __future__ import annotations

import asyncio
import hmac
import itertools
import logging
import os
import re
import time
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from etcray.addons.postgres import messages
from etcray.addons.postgres.messages import INT32, UINT32, Fields, PostgresError, message
from etcray.addons.postgres.queries import Queries, Shared, audit, refusal
from etcray.addons.postgres.session import Session
from etcray.addons.postgres.settings import Settings
from etcray.addons.postgres.stream import Stream
from etcray.gateway.api.sql import SqlApi
from etcray.gateway.audit import Listener
from etcray.gateway.auth.passwords import Passwords
from etcray.gateway.http.listener import HEAD_SECONDS_MAX, Traffic, listen_advice
from etcray.gateway.http.tls import HandshakeQueue, SecureConnection
from etcray.gateway.services.context import ServiceContext
from etcray.gateway.tls.reload import ServerTls
from etcray.gateway.unauthenticated_limits import LOGIN_BYTES_MAX
from etcray.protocol.spec import ListenAddress
from etcray.support.listening import listen
from etcray_storage.errors import Code, EtcdError, ListenError
from etcray_storage.protocol.commands import By

CONNECTIONS_MAX: Final = 1_024
"""The limit on a gateway's sessions. At twice as many connections, a new connection evicts the oldest
unauthenticated one."""
CLOSE_SECONDS: Final = 2.0
"""How long a client has to read the last message."""

_OPTION: Final = re.compile(r"(?:\\.|[^\s\\])+")
_CLEARTEXT_PASSWORD: Final = 3


@dataclass
class _Connection:
    stream: Stream
    task: asyncio.Task[None] = field(init=False)
    secret: bytes = field(default_factory=partial(os.urandom, 4))
    queries: Queries | None = None
    session: Session | None = None


class PostgresServer:
    """All PostgreSQL ports of one gateway."""

    def __init__(
        self,
        context: ServiceContext,
        sql: SqlApi,
        passwords: Passwords,
        traffic: Traffic,
        tls: ServerTls | None,
        listener: Listener | None,
    ) -> None:
        self._callers = context.callers
        self._passwords = passwords
        self._traffic = traffic
        self._tls = tls
        self._handshakes = HandshakeQueue()
        self.shared = Shared(sql, listener)
        self._listeners: list[asyncio.Server] = []
        self._process_ids = itertools.count(1)
        self.connections: dict[int, _Connection] = {}
        """Sessions by the process ID given to their clients, oldest first."""

    async def listen(self, address: ListenAddress) -> int:
        """Returns the port; raises `ListenError`."""
        opened = partial(self._opened, self._tls if address.is_secure else None)
        try:
            listener = await listen(lambda: Stream(self._traffic, opened), address.host, address.port)
        except OSError as error:
            raise ListenError(listen_advice(address.host, address.port, error)) from error
        self._listeners.append(listener)
        port: int = listener.sockets[0].getsockname()[1]
        return port

    async def stop(self, grace_seconds: float) -> None:
        """Let running statements finish within the grace time, then end all sessions."""
        for listener in self._listeners:
            listener.close()
        deadline = time.monotonic() + grace_seconds
        while time.monotonic() < deadline and any(
            one.session is not None and one.session.is_busy for one in self.connections.values()
        ):
            await asyncio.sleep(0.01)
        goodbye = PostgresError(messages.ADMIN_SHUTDOWN, "the gateway is shutting down", is_fatal=True)
        connections = list(self.connections.values())
        for one in connections:
            if one.session is not None:
                one.stream.write(goodbye.message())
                one.stream.flush()
            one.stream.transport.abort()
            one.task.cancel()
        await asyncio.gather(*(one.task for one in connections), return_exceptions=True)

    def _opened(self, tls: ServerTls | None, stream: Stream) -> asyncio.Task[None]:
        if len(self.connections) >= 2 * CONNECTIONS_MAX:
            self._traffic.refuse("too many unauthenticated connections")
            oldest = next(number for number, one in self.connections.items() if one.session is None)
            self.connections.pop(oldest).stream.transport.abort()
        number = next(self._process_ids) % 2**31
        self.connections[number] = connection = _Connection(stream)
        connection.task = asyncio.create_task(self._serve(number, connection, tls))
        connection.task.add_done_callback(lambda _: self.connections.pop(number, None))
        return connection.task

    async def _serve(self, number: int, connection: _Connection, tls: ServerTls | None) -> None:
        stream = connection.stream
        try:
            async with asyncio.timeout(HEAD_SECONDS_MAX):
                connection.session = await self._start(number, connection, tls)
            if connection.session is not None:
                await connection.session.serve()
        except PostgresError as error:
            error.is_fatal = True
            stream.write(error.message())
        except TimeoutError:
            stream.transport.abort()
        except Exception as error:  # a defect ends this session, not the gateway
            logging.getLogger(__name__).critical("a PostgreSQL session failed", exc_info=True)
            stream.write(PostgresError(messages.INTERNAL_ERROR, repr(error), is_fatal=True).message())
        finally:
            if connection.queries is not None:
                connection.queries.hold(-connection.queries.held_bytes)
        stream.flush()
        stream.transport.close()
        await asyncio.sleep(CLOSE_SECONDS)  # cancelled as soon as the connection is closed
        stream.transport.abort()

    async def _start(self, number: int, connection: _Connection, tls: ServerTls | None) -> Session | None:
        """Handle the startup message and the login. Returns None for a cancel request."""
        stream = connection.stream
        code, fields, is_secure = await self._negotiate(stream, tls)
        if code == messages.CANCEL_REQUEST:
            other, secret = self.connections.get(fields.number(INT32)), fields.take(4)
            if other is not None and other.queries is not None and hmac.compare_digest(other.secret, secret):
                other.queries.cancel()
            return None
        if tls is not None and not is_secure:
            self._traffic.refuse("TLS: a PostgreSQL client connected without TLS", stream.address)
            raise PostgresError(
                messages.INVALID_AUTHORIZATION, "this server requires TLS: use sslmode=verify-full"
            )
        given = _startup_parameters(stream, code, fields)
        user = given.pop("user", "")
        fixed = {
            "session_authorization": user,
            "etcray.database": given.pop("database", "") or user,
            "etcray.process_id": str(number),
        }
        names_users = tls is not None and tls.settings.client_cert_auth
        by = await self._log_in(
            stream, user, stream.transport.get_extra_info("common_name") if names_users else None
        )
        settings = Settings(fixed, given)
        if sum(one.session is not None for one in self.connections.values()) >= CONNECTIONS_MAX:
            self._traffic.refuse("too many connections")
            raise PostgresError(
                messages.TOO_MANY_CONNECTIONS, f"this gateway has {CONNECTIONS_MAX} SQL sessions"
            )
        stream.write(message(b"R", INT32.pack(0)) + message(b"K", INT32.pack(number) + connection.secret))
        connection.queries = Queries(self.shared, by, stream.address)
        return Session(stream, connection.queries, settings)

    async def _negotiate(self, stream: Stream, tls: ServerTls | None) -> tuple[int, Fields, bool]:
        """Answers requests for encryption. Returns the message after them, and whether TLS is in use."""
        is_secure = False
        unanswered = {messages.SSL_REQUEST, messages.GSS_REQUEST}
        while True:
            fields = Fields(await stream.read_body(LOGIN_BYTES_MAX))
            code = fields.number(UINT32)
            if code not in unanswered:
                return code, fields, is_secure
            unanswered.remove(code)
            if stream.has_input:  # this plaintext would be mistaken for data received over TLS
                raise PostgresError(
                    messages.PROTOCOL_VIOLATION, "received unencrypted data after SSL request"
                )
            stream.write(b"S" if code == messages.SSL_REQUEST and tls is not None else b"N")
            stream.flush()
            if code == messages.SSL_REQUEST and tls is not None:
                socket, secure = (
                    stream.transport,
                    SecureConnection(stream, tls, self._handshakes, self._traffic.refuse),
                )
                socket.set_protocol(secure)
                secure.connection_made(socket)
                is_secure = True

    async def _log_in(self, stream: Stream, user: str, certified: str | None) -> By | None:
        """Authenticate by certificate if it names this user, else by password. Returns None if authentication
        is disabled."""
        if user and user == certified:
            return user, 0, 0, 0
        began_at, code = time.monotonic(), Code.CANCELED
        try:
            self._passwords.check_limit(user, stream.address)
            known, _ = await self._callers.ask(user)
            if not known.is_enabled:
                code = Code.OK
                return None
            stream.write(message(b"R", INT32.pack(_CLEARTEXT_PASSWORD)))
            stream.flush()
            if await stream.read(1) != b"p":
                raise PostgresError(messages.PROTOCOL_VIOLATION, "expected a password")
            password = Fields(await stream.read_body(LOGIN_BYTES_MAX)).text()
            code = Code.INVALID_ARGUMENT
            if not await self._passwords.is_right(user, password, known, stream.address):
                raise PostgresError(
                    messages.INVALID_PASSWORD, f'password authentication failed for user "{user}"'
                )
            if self._callers.token_for(user, known) is None:
                text = "this gateway accepts no passwords: its --auth-token key only verifies tokens"
                raise PostgresError(messages.INVALID_AUTHORIZATION, text)
            code = Code.OK
            return user, known.credentials, 0, 0
        except EtcdError as error:
            code = error.code
            raise refusal(error) from error
        finally:
            audit(self.shared, user, stream.address, "/postgres/login", began_at, code, 0, 0)


def _startup_parameters(stream: Stream, version: int, fields: Fields) -> dict[str, str]:
    """The startup parameters, including those in `options`. A later minor version is negotiated down to
    3.0."""
    major, minor = divmod(version, 1 << 16)
    if major != 3:
        text = f"unsupported frontend protocol {major}.{minor}: this is a PostgreSQL port, with protocol 3.0"
        raise PostgresError(messages.FEATURE_NOT_SUPPORTED, text)
    given = {name: fields.text() for name in iter(fields.text, "")}
    unknown = [name for name in given if name.startswith("_pq_.")]
    if minor or unknown:
        stream.write(message(b"v", INT32.pack(3 << 16) + INT32.pack(len(unknown)) + messages.text(*unknown)))
    for option in _OPTION.findall(given.pop("options", "")):
        if option != "-c":
            name, _, value = (
                re.sub(r"\\(.)", r"\1", option).removeprefix("-c").removeprefix("--").partition("=")
            )
            given[name.replace("-", "_")] = value
    return {name: value for name, value in given.items() if name not in unknown}
