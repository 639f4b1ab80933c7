# Made from aio/caller.py by .build/blocking_client.py: edit that, and run this.
"""Sends the calls of the blocking client, with endpoint failover and retries."""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable, Hashable, Sequence
from dataclasses import replace
from typing import Any, Self, TypeVar
from weakref import WeakValueDictionary

from etcray.client.core import calls, expiry, forks, gateways, known_writes, sharing
from etcray.client.core.http2 import Metadata
from etcray.client.core.identity import Identity, LoginState, identity_of
from etcray.client.core.retry import Attempts, EndpointRotation, parse_endpoints
from etcray.client.core.steps import Context
from etcray.client.core.tls import Tls, TlsOptions
from etcray.client.errors import CallError, EtcrayError, NotFoundError, PreconditionError
from etcray.client.generated.login import Login
from etcray.client.objects.handles import receipts_of
from etcray.client.sync.channels import Channels, Pool
from etcray.client.sync.keep_alive import LeaseRenewer
from etcray.client.sync.watch import WatchStream
from etcray.support.durations import Seconds, to_seconds
from etcray.support.tls_files import stamps_of

Result = TypeVar("Result")


class Caller:
    """The part of the client that leases, locks and transactions use."""

    _shares_connections = True

    def __init__(
        self,
        endpoints: str | Sequence[str] = "127.0.0.1:2379",
        timeout: Seconds = 5.0,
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
        self._rotation = EndpointRotation(parse_endpoints(endpoints, is_secure=self._tls_options.is_wanted))
        self._finder: gateways.Finder | None = None
        self.timeout = to_seconds(timeout)
        self._reset_state()
        self._tls.check()
        if self._identity is not None:
            self._identity.forget_disabled()
        forks.register_client(self)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints. For a client from `Cluster.client`, they change as gateways start and stop."""
        return self._rotation.endpoints

    def _follow(self, finder: gateways.Finder | None) -> Self:
        """Take endpoints from `finder`. Call this before the first request."""
        self._finder = finder
        self._reset_state()
        return self

    def _reset_state(self) -> None:
        """Start with no call, watch or lease renewal. A forked child calls this too."""
        source = None if self._finder is None else gateways.gateways_of(self._finder)
        self._rotation = EndpointRotation(self.endpoints, source)
        self._channels = self._shared_channels()
        self._tls = self._channels.pool.tls
        self._jitter = random.Random()
        self._batchers: WeakValueDictionary[Hashable, Any] = WeakValueDictionary()
        """Those that calls are using; see `batching`."""
        identity = self._identity
        user = identity and (identity.user or identity.metadata())
        receipts = receipts_of(
            (os.getpid(), frozenset(self.endpoints), user, self._tls_options, self.timeout)
        )
        has_login = bool(identity or self._tls_options.cert)
        self._objects = Context(self.timeout, time.monotonic, time.time_ns, self._jitter, receipts, has_login)
        self._watches = WatchStream(self._channels, self._rotation)
        self._renewer = LeaseRenewer(self._channels, self._rotation)

    def _shared_channels(self) -> Channels:
        """A certificate is a credential, so clients from before and after its change share nothing."""
        identity, options = self._identity, self._tls_options
        credentials = identity and identity.fingerprint(), options, *stamps_of(options.paths)
        key = (frozenset(self.endpoints), credentials) if self._shares_connections else object()
        pool = sharing.shared((Pool, key), lambda: Pool(Tls(options)))
        if identity is None:
            return Channels(pool)
        identity.share(sharing.shared((LoginState, key), LoginState))
        return Login(pool, identity)

    def _call(self, call: calls.PreparedCall[Result]) -> Result:
        """A store without deadlines gets leases in place of the TTLs in a transaction; see `expiry`."""
        context = self._objects
        if context.lacks(expiry.FEATURE):
            return self._send(self._with_leases(call) or call)
        try:
            return self._send(call)
        except NotFoundError:
            replaced = self._with_leases(call)
            if replaced is None:
                raise
        result = self._send(replaced)
        context.note_lack(expiry.FEATURE)
        return result

    def _with_leases(self, call: calls.PreparedCall[Result]) -> calls.PreparedCall[Result] | None:
        request = expiry.request_with_ttls(call)
        if request is None:
            return None
        for grant in expiry.replace_ttls(self._objects, request):
            try:
                self._send(grant.call)
            except PreconditionError:
                grant.is_taken = True
        return replace(call, request=request.SerializeToString())

    def _send(self, call: calls.PreparedCall[Result]) -> Result:
        method, request = call.method, call.request
        try:
            answer = self._repeat(
                lambda endpoint, seconds: self._channels.call(endpoint, method, request, seconds),
                writes=call.writes,
                seconds_max=call.seconds_max,
            )
        finally:
            known_writes.note(call)
        return call.read_answer(answer)

    def _as_user(self, ask: Callable[[Metadata], Result]) -> Result:
        """Send an HTTP request with the client's token, and again with a new one if that is refused."""
        token = self._repeat(self._channels.token, writes=False)
        try:
            return ask(token)
        except EtcrayError as error:
            if not self._channels.was_refused(token, error.message):
                raise
        return ask(self._repeat(self._channels.token, writes=False))

    def _repeat(
        self,
        attempt: Callable[[str, float], Result],
        *,
        writes: bool,
        seconds_max: float = float("inf"),
    ) -> Result:
        """Call `attempt(endpoint, seconds_left)` until it succeeds or the retry rules end the call."""
        attempts = Attempts(
            writes=writes,
            endpoints=len(self.endpoints),
            deadline=time.monotonic() + min(self.timeout, seconds_max),
            jitter=self._jitter,
        )
        while True:
            endpoint = self._rotation.current
            seconds = attempts.seconds_left(time.monotonic())
            try:
                return attempt(endpoint, seconds)
            except CallError as error:
                self._rotation.after_failure(error.code, endpoint)
                decision = attempts.after_failure(error, time.monotonic())
                if isinstance(decision, EtcrayError):
                    try:
                        raise decision from error
                    finally:
                        del decision  # a reference cycle would keep the locks of a thread that fails
            time.sleep(decision)

    def __reduce__(self) -> tuple[object, ...]:
        state = self._identity, self._finder
        return type(self), (self.endpoints, self.timeout, *self._tls_options), state

    def __setstate__(self, state: tuple[Identity | None, gateways.Finder | None] | Identity) -> None:
        # An earlier release pickled the identity alone.
        self._identity, finder = (state, None) if isinstance(state, Identity) else state
        self._rotation = EndpointRotation(gateways.on_arrival(self.endpoints, finder))
        self._follow(finder)

    def __repr__(self) -> str:
        identity = self._identity
        user = "" if identity is None or not identity.user else f", user={identity.user!r}"
        return f"{type(self).__name__}({','.join(self.endpoints)!r}, timeout={self.timeout}{user})"
