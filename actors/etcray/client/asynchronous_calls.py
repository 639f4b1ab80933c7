"""How the asyncio client makes its calls: at one endpoint after the other, and again where that is right."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Self, TypeVar

from etcray.client import calls, forks
from etcray.client.asynchronous_channels import AsyncChannels
from etcray.client.asynchronous_keeper import AsyncKeeper
from etcray.client.asynchronous_login import AsyncLogin
from etcray.client.asynchronous_watch import AsyncWatchStream
from etcray.client.errors import CallError, EtcrayError
from etcray.client.http2 import Metadata
from etcray.client.identity import Identity, identity_of
from etcray.client.objects.steps import Context
from etcray.client.retry import Attempts, EndpointRound, parse_endpoints
from etcray.client.tls import Tls, TlsOptions

Result = TypeVar("Result")


class AsyncCaller:
    """What leases, locks and transactions need of a client."""

    def __init__(
        self,
        endpoints: str | Sequence[str] = "127.0.0.1:2379",
        timeout: float = 5.0,
        ca: str | None = None,
        cert: str | None = None,
        key: str | None = None,
        insecure_skip_tls_verify: bool = False,
        server_cert: str | None = None,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
    ) -> None:
        self._identity = identity_of(user, password, token)
        self._tls_options = TlsOptions(ca, cert, key, insecure_skip_tls_verify, server_cert)
        self.endpoints = parse_endpoints(endpoints, is_secure=self._tls_options.is_wanted)
        self.timeout = timeout
        self._begin_anew()
        self._tls.check()
        forks.keep_client(self)

    def _begin_anew(self) -> None:
        """With no connection, no watch and no lease that is kept alive: what a forked child does first."""
        self._round = EndpointRound(self.endpoints)
        self._tls = Tls(self._tls_options)
        identity = self._identity
        self._channels = AsyncChannels(self._tls) if identity is None else AsyncLogin(self._tls, identity)
        self._jitter = random.Random()
        self._objects = Context(self.timeout, time.monotonic, time.time_ns, random.Random())
        self._watches = AsyncWatchStream(self._channels, self._round)
        self._keeper = AsyncKeeper(self._channels, self._round)

    async def _call(self, call: calls.Call[Result]) -> Result:
        method, request = call.method, call.request
        answer = await self._repeat(
            lambda endpoint, seconds: self._channels.call(endpoint, method, request, seconds),
            writes=call.writes,
        )
        return call.read_answer(answer)

    async def _as_user(self, ask: Callable[[Metadata], Awaitable[Result]]) -> Result:
        """What is no gRPC call: with a token, and with another one if that is refused."""
        token = await self._repeat(self._channels.token, writes=False)
        try:
            return await ask(token)
        except EtcrayError as error:
            if not self._channels.was_refused(token, error.message):
                raise
        return await ask(await self._repeat(self._channels.token, writes=False))

    async def _repeat(self, attempt: Callable[[str, float], Awaitable[Result]], *, writes: bool) -> Result:
        """At the endpoint in use, which has so many seconds."""
        attempts = Attempts(
            writes=writes,
            endpoints=len(self.endpoints),
            deadline=time.monotonic() + self.timeout,
            jitter=self._jitter,
        )
        while True:
            endpoint = self._round.current
            seconds = attempts.seconds_left(time.monotonic())
            try:
                return await attempt(endpoint, seconds)
            except CallError as error:
                self._round.after_failure(error.code, endpoint)
                decision = attempts.after_failure(error, time.monotonic())
                if isinstance(decision, EtcrayError):
                    raise decision from error
            await asyncio.sleep(decision)

    def __reduce__(self) -> tuple[type[Self], tuple[Any, ...], Identity | None]:
        return (type(self), (self.endpoints, self.timeout, *self._tls_options), self._identity)

    def __setstate__(self, identity: Identity) -> None:
        self._identity = identity
        self._begin_anew()

    def __repr__(self) -> str:
        identity = self._identity
        user = "" if identity is None or not identity.user else f", user={identity.user!r}"
        return f"{type(self).__name__}({','.join(self.endpoints)!r}, timeout={self.timeout}{user})"
