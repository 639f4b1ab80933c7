"""The connections of an asyncio client that has a user: its calls carry a token, which is renewed here."""

from __future__ import annotations

import math
import time

from etcray.client.aio.channels import AsyncChannels, AsyncPool, Stream
from etcray.client.core.http2 import Metadata
from etcray.client.core.identity import LOGINS_MAX, METHOD, Identity
from etcray.client.core.sockets import STREAM_CONNECT_SECONDS_MAX
from etcray.client.errors import CallError


class AsyncLogin(AsyncChannels):
    """Channels that log in. Concurrent callers wait for the same login."""

    has_user = True

    def __init__(self, pool: AsyncPool, identity: Identity) -> None:
        super().__init__(pool)
        self._identity = identity

    @property
    def login(self) -> object:
        return self._identity.login

    async def call(
        self, endpoint: str, path: str, request: bytes, seconds: float, metadata: Metadata = ()
    ) -> bytes:
        """Raises `CallError`."""
        until, logins = time.monotonic() + seconds, 0
        while True:
            token = await self.token(endpoint, until - time.monotonic())
            left = until - time.monotonic()
            try:
                return await super().call(endpoint, path, request, left, (*metadata, *token))
            except CallError as error:
                logins += 1
                if logins == LOGINS_MAX or not self.was_refused(token, error.message):
                    raise

    async def stream(
        self, endpoint: str, path: str, metadata: Metadata = (), seconds: float = math.inf
    ) -> Stream:
        """Start a bidirectional streaming call. Raises `CallError`."""
        until = time.monotonic() + seconds
        token = await self.token(endpoint, min(seconds, STREAM_CONNECT_SECONDS_MAX))
        stream = await super().stream(endpoint, path, (*metadata, *token), until - time.monotonic())
        stream.failed = lambda error: self.was_refused(token, error.message)
        return stream

    async def token(self, endpoint: str, seconds: float) -> Metadata:
        """The metadata with the token, after a login if necessary. Raises `CallError` if the login fails."""
        identity = self._identity
        while (token := identity.metadata()) is None:
            logins = identity.login.count
            async with self._login_lock:
                if identity.login.count == logins and identity.metadata() is None:
                    await self._log_in(endpoint, seconds)
            identity.check()
        return token

    def was_refused(self, token: Metadata, message: str) -> bool:
        return self._identity.was_refused(token, message)

    async def _log_in(self, endpoint: str, seconds: float) -> None:
        try:
            answer = await super().call(endpoint, METHOD, self._identity.request(), seconds)
        except CallError as error:
            self._identity.failed(error)
        else:
            self._identity.logged_in(answer)
