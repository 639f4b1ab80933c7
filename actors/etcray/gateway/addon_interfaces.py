"""What a gateway needs to know of its optional parts, which are in `etcray.addons`."""

from __future__ import annotations

from collections.abc import Callable, Sized
from typing import Protocol

from etcray.gateway.api.sql import SqlApi
from etcray.gateway.audit import Listener
from etcray.gateway.auth.passwords import Passwords
from etcray.gateway.http.listener import Traffic
from etcray.gateway.http.messages import HttpRequest, HttpResponse
from etcray.gateway.services.context import ServiceContext
from etcray.gateway.tls.reload import ServerTls
from etcray.protocol.spec import ListenAddress

FindPage = Callable[[HttpRequest], HttpResponse | None]
"""Answers a request that no route matches, or returns None."""


class SqlServer(Protocol):
    """Serves the addresses of `--listen-sql`."""

    @property
    def connections(self) -> Sized: ...

    async def listen(self, address: ListenAddress) -> int:
        """Returns the port; raises `ListenError`."""

    async def stop(self, grace_seconds: float) -> None: ...


CreateSqlServer = Callable[
    [ServiceContext, SqlApi, Passwords, Traffic, ServerTls | None, Listener | None], SqlServer
]
