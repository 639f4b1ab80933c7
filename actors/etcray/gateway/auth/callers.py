# etcray: compiled
"""Identifies the user of a call by its token.

Verified tokens are cached, and calls with the same header fields share the cache entry. A simple token whose
signature does not match may be signed with a newer secret, so the cluster is asked for that. An invalid token
does not fail the call here: the state machine is told, and decides whether authentication is enabled at all.

A simple token stays valid at every gateway for its TTL after its last use. Uses are reported (`token_uses`)
at most once in a reporting interval, so each report, and the token's own time of issue, covers the TTL plus
one interval. An idle token therefore expires up to one interval late, and never early.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, final

from mypy_extensions import mypyc_attr

from etcray.gateway.auth import simple_tokens
from etcray.gateway.auth.json_web_tokens import JsonWebTokens
from etcray.gateway.auth.token_uses import TokenUses
from etcray.gateway.dispatch.dispatcher import OWN_PARTS, Dispatcher
from etcray.gateway.dispatch.proposals import Reply
from etcray.gateway.grpc.calls import CallInfo
from etcray_storage.errors import INVALID_AUTH_TOKEN, EtcdError
from etcray_storage.protocol.commands import By, Credentials, ReadKind, decode_credentials

TOKENS_MAX: Final = 100_000
"""The most verified tokens that one gateway caches. Evicted tokens have to be verified again."""
TOKEN_SECONDS: Final = 300
"""The default of `--auth-token-ttl`."""
REPORT_SECONDS_MAX: Final = 5.0
"""The reporting interval is a tenth of the TTL, and at most this."""
REFUSED_SECONDS: Final = 1.0
"""How long calls with the same header fields share a rejection. A JWT may become valid later."""
_REFUSED: Final[By] = ("", 0, 0, INVALID_AUTH_TOKEN.number)
_BEARER: Final = "Bearer "


@final
class CheckedToken:
    """A cache entry. Times are those of `Callers.clock`."""

    __slots__ = ("by", "ends_at", "id", "report_at")

    def __init__(self, by: By, ends_at: float, token_id: bytes = b"", report_at: float = 0.0) -> None:
        self.by = by
        self.ends_at = ends_at
        self.id = token_id
        """The ID of a simple token. Empty if use does not extend the token."""
        self.report_at = report_at
        """The first use at or after this time is reported to the members."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Callers:
    """Verifies and caches the tokens of one gateway."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        idle_seconds: float = TOKEN_SECONDS,
        web_tokens: JsonWebTokens | None = None,
    ) -> None:
        """`web_tokens`: if given, JWTs are used instead of simple tokens."""
        self.clock: Callable[[], float] = time.monotonic
        self.wall_clock: Callable[[], float] = time.time
        self._dispatcher = dispatcher
        self._idle_seconds = idle_seconds
        self._report_seconds = min(idle_seconds / 10, REPORT_SECONDS_MAX)
        self._web_tokens = web_tokens
        self._uses = TokenUses(dispatcher)
        self._sessions: dict[str, CheckedToken] = {}
        self._secret = b""
        self._is_enabled = False
        """Whether authentication was enabled when the cluster was last asked."""
        self._asked = 0
        self._answered = 0
        self._asking = asyncio.Lock()

    def knows(self, call: CallInfo) -> bool:
        """Set `call.by` from the cache. Returns False if that fails, and `identify` is needed."""
        credential = call.credential
        if credential is None:
            return True
        session = call.session
        if not isinstance(session, CheckedToken):
            found = self._sessions.get(_text(credential))
            if found is None:
                return False
            call.session = session = found
            call.peer.is_known = True
        now = self.clock()
        if now >= session.ends_at:
            call.session = None
            self._sessions.pop(_text(credential), None)
            return False
        self._extend(session, now)
        call.by = session.by
        return True

    def use(self, session: object) -> None:
        """Count a message on an open stream as a use of its token, unless that has expired. `session` is
        `call.session` as it was when the stream opened."""
        if isinstance(session, CheckedToken):
            now = self.clock()
            if now < session.ends_at:
                self._extend(session, now)

    def _extend(self, session: CheckedToken, now: float) -> None:
        if len(session.id):
            session.ends_at = now + self._idle_seconds
            if now >= session.report_at:
                session.report_at = now + self._report_seconds
                self._uses.report(session.id, self._idle_seconds + self._report_seconds)

    async def identify(self, call: CallInfo) -> None:
        """Raises EtcdError if the cluster has to be asked and does not answer."""
        assert call.credential is not None, "a call without a token"
        token = _text(call.credential)
        session = self._read(token)
        if session is None and self._web_tokens is None:
            await self._learn()
            session = self._read(token)
        is_old = session is not None and len(session.id) > 0 and self.clock() >= session.ends_at
        if session is None or (is_old and not await self._uses.is_in_use(session.id)):
            call.session, call.by = CheckedToken(_REFUSED, self.clock() + REFUSED_SECONDS), _REFUSED
            return
        self._extend(session, self.clock())
        self._sessions.pop(token, None)
        self._sessions[token] = session
        if len(self._sessions) > TOKENS_MAX:
            del self._sessions[next(iter(self._sessions))]
        call.session, call.by = session, session.by
        call.peer.is_known = True

    def _read(self, token: str) -> CheckedToken | None:
        """Verify a token without the cache. Use may have kept a simple token valid beyond the `ends_at`
        returned.
        """
        if self._web_tokens is not None:
            found = self._web_tokens.read(token)
            if found is None or not is_user(found[0]):
                return None
            return CheckedToken((found[0], 0, found[1], 0), self.clock() + found[2])
        claim = simple_tokens.read_token(self._secret, token)
        if claim is None:
            return None
        age = max(0.0, self.wall_clock() - claim.made_at)
        report_at = self.clock() - age + self._report_seconds
        by = (claim.user, claim.credentials, 0, 0)
        return CheckedToken(by, report_at + self._idle_seconds, simple_tokens.token_id(token), report_at)

    async def _learn(self) -> None:
        """Fetch the current secret. Concurrent callers share one read."""
        wanted = self._asked + 1
        async with self._asking:
            if self._answered < wanted:
                self._asked += 1
                await self.ask("")
                self._answered = self._asked

    async def ask(self, user: str) -> tuple[Credentials, Reply]:
        """Read a user's password hash and the cluster's token secret."""
        reply = await self._dispatcher.read(
            ReadKind.CREDENTIALS, user.encode(), OWN_PARTS, serializable=False
        )
        known = decode_credentials(reply.body)
        self._secret = known.secret
        self._is_enabled = known.is_enabled
        return known, reply

    def are_needed(self) -> bool:
        """Whether authentication is enabled. The answer may be stale; the call refreshes it for the next."""
        if not self._asking.locked():
            self._dispatcher.start(self._poll())
        return self._is_enabled

    async def _poll(self) -> None:
        with suppress(EtcdError):
            await self._learn()

    def token_for(self, user: str, known: Credentials) -> str | None:
        """A new token. None if this gateway can only verify tokens."""
        if self._web_tokens is not None:
            return self._web_tokens.make(user, known.auth_revision)
        claim = simple_tokens.Claim(user, known.credentials, self.wall_clock())
        return simple_tokens.make_token(known.secret, claim)


def _text(credential: bytes) -> str:
    return credential.decode("latin-1").removeprefix(_BEARER)


def is_user(name: str) -> bool:
    """Whether a client may have this name. Names with a zero byte are reserved for etcray's own actors."""
    return "\0" not in name
