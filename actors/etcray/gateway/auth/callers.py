# etcray: compiled
"""Who calls, by the token that came along, or by the certificate of the connection.

A token that was found good is remembered, and a call costs one look at a table, or none: calls with the same
header fields share what is known of them. One that does not fit the secret that this gateway knows may be of
a newer one, so the cluster is asked. One that is no good is no reason to refuse the call: whether tokens
matter is for the state machine to say, and it is told of the refusal.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import Final, final

from mypy_extensions import mypyc_attr

from etcray.gateway.auth import simple_tokens
from etcray.gateway.auth.json_web_tokens import JsonWebTokens
from etcray.gateway.dispatch.dispatcher import OWN_PARTS, Dispatcher
from etcray.gateway.dispatch.proposals import Reply
from etcray.gateway.grpc.calls import Call
from etcray_storage.commands import By, Credentials, ReadKind, decode_credentials
from etcray_storage.errors import INVALID_AUTH_TOKEN, EtcdError

TOKENS_MAX: Final = 100_000
"""Checked tokens that one gateway remembers. Of more, those that came first are checked anew."""
TOKEN_SECONDS: Final = 300
"""A simple token that is not used for so long ends, unless `--auth-token-ttl` says something else."""
REFUSED_SECONDS: Final = 1.0
"""Calls with the same header fields share a refusal for so long: a token may be good from some time on."""
_REFUSED: Final[By] = ("", 0, 0, INVALID_AUTH_TOKEN.number)
_BEARER: Final = "Bearer "


@final
class CheckedToken:
    """A token that was checked."""

    __slots__ = ("by", "ends_at", "idle_seconds")

    def __init__(self, by: By, ends_at: float, idle_seconds: float) -> None:
        self.by = by
        self.ends_at = ends_at
        self.idle_seconds = idle_seconds
        """Each use puts the end off by so much; 0: none does."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Callers:
    """Those of one gateway."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        idle_seconds: float = TOKEN_SECONDS,
        web_tokens: JsonWebTokens | None = None,
    ) -> None:
        """`web_tokens`: in place of simple ones."""
        self._dispatcher = dispatcher
        self._idle_seconds = idle_seconds
        self._web_tokens = web_tokens
        self._sessions: dict[str, CheckedToken] = {}
        self._secret = b""
        self._is_enabled = False
        """Users and roles count, as far as this gateway has heard."""
        self._asked = 0
        self._answered = 0
        self._asking = asyncio.Lock()

    def knows(self, call: Call) -> bool:
        """Whether `call.by` says who it is. If not, `identify` the call."""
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
        now = time.monotonic()
        if now >= session.ends_at:
            call.session = None
            self._sessions.pop(_text(credential), None)
            return False
        if session.idle_seconds:
            session.ends_at = now + session.idle_seconds
        call.by = session.by
        return True

    async def identify(self, call: Call) -> None:
        """Raises EtcdError if the cluster has to be asked, and does not answer."""
        assert call.credential is not None, "a call without a token"
        token = _text(call.credential)
        session = self._read(token)
        if session is None and self._web_tokens is None:
            await self._learn()
            session = self._read(token)
        if session is None:
            call.session, call.by = CheckedToken(_REFUSED, time.monotonic() + REFUSED_SECONDS, 0), _REFUSED
            return
        self._sessions.pop(token, None)
        self._sessions[token] = session
        if len(self._sessions) > TOKENS_MAX:
            del self._sessions[next(iter(self._sessions))]
        call.session, call.by = session, session.by
        call.peer.is_known = True

    def _read(self, token: str) -> CheckedToken | None:
        if self._web_tokens is not None:
            found = self._web_tokens.read(token)
            if found is None or not is_user(found[0]):
                return None
            return CheckedToken((found[0], 0, found[1], 0), time.monotonic() + found[2], 0)
        claim = simple_tokens.read_token(self._secret, token)
        if claim is None or time.time() - claim.made_at >= self._idle_seconds:
            return None
        ends_at = time.monotonic() + self._idle_seconds
        return CheckedToken((claim.user, claim.credentials, 0, 0), ends_at, self._idle_seconds)

    async def _learn(self) -> None:
        """Know the secret that holds now, or a newer one. Who come together ask together."""
        wanted = self._asked + 1
        async with self._asking:
            if self._answered < wanted:
                self._asked += 1
                await self.ask("")
                self._answered = self._asked

    async def ask(self, user: str) -> tuple[Credentials, Reply]:
        """What the cluster knows of a user, and of tokens."""
        reply = await self._dispatcher.read(
            ReadKind.CREDENTIALS, user.encode(), OWN_PARTS, serializable=False
        )
        known = decode_credentials(reply.body)
        self._secret = known.secret
        self._is_enabled = known.is_enabled
        return known, reply

    def are_needed(self) -> bool:
        """Whether strangers may be sent away. What is known of that may be old, so it is asked for, too."""
        if not self._asking.locked():
            self._dispatcher.start(self._look())
        return self._is_enabled

    async def _look(self) -> None:
        with suppress(EtcdError):
            await self._learn()

    def token_for(self, user: str, known: Credentials) -> str | None:
        """A new one. None if this gateway cannot make any."""
        if self._web_tokens is not None:
            return self._web_tokens.make(user, known.auth_revision)
        claim = simple_tokens.Claim(user, known.credentials, time.time())
        return simple_tokens.make_token(known.secret, claim)


def _text(credential: bytes) -> str:
    return credential.decode("latin-1").removeprefix(_BEARER)


def is_user(name: str) -> bool:
    """Whether somebody from outside may have this name: the cluster's own parts have one, too."""
    return "\0" not in name
