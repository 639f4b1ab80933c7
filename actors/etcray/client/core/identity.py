# etcray: pure
"""Who a client says it is: a user, a password, and the token that it got for them. Pure.

A token is had before the first call. It is renewed when a server refuses it, or misses one: auth may have
been enabled meanwhile. Whatever was refused for its token has not been done, so it is sent again.
"""

from __future__ import annotations

import base64
from typing import Final

from etcray.client.core.http2 import Metadata
from etcray.client.errors import OLD_REVISION, CallError, Reach
from etcray_storage import errors as store
from etcray_storage.proto import rpc_pb2

METHOD: Final = "/etcdserverpb.Auth/Authenticate"
TOKEN: Final = "token"
"""The metadata that carries it."""
LOGINS_MAX: Final = 3
"""In a row for one call, or for the watches of a client, if each new token is refused as well."""

TOKEN_REFUSALS: Final = frozenset(
    {
        store.INVALID_AUTH_TOKEN.message,
        store.USER_EMPTY.message,
        store.AUTH_OLD_REVISION.message,
        OLD_REVISION,
    }
)


class Secret:
    """A text that no repr, log or traceback shows, and no pickle in clear."""

    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = text

    def reveal(self) -> str:
        return self._text

    def __repr__(self) -> str:
        return "***"

    def __reduce__(self) -> tuple[object, ...]:
        return (_revealed, (base64.b85encode(self._text.encode()),))


def _revealed(coded: bytes) -> Secret:
    return Secret(base64.b85decode(coded).decode())


class Identity:
    """Goes with copies of its client, which need not log in again."""

    def __init__(self, user: str, password: str) -> None:
        self.user = user
        self._password = Secret(password)
        self._token: Secret | None = None
        """None: to be had. Empty: the server wants none."""
        self._failure: CallError | None = None
        """Of the last login."""
        self.logins = 0
        """How many have ended, either way."""

    def metadata(self) -> Metadata | None:
        """For a call. None: log in first."""
        token = self._token
        if token is None:
            return None
        return ((TOKEN, token.reveal()),) if token.reveal() else ()

    def request(self) -> bytes:
        """To log in with."""
        message = rpc_pb2.AuthenticateRequest(name=self.user, password=self._password.reveal())
        return message.SerializeToString()

    def logged_in(self, answer: bytes) -> None:
        self.logins += 1
        self._failure = None
        self._token = Secret(rpc_pb2.AuthenticateResponse.FromString(answer).token)

    def failed(self, error: CallError) -> None:
        """The login did. Without auth nobody has to log in."""
        self.logins += 1
        if error.message == store.AUTH_NOT_ENABLED.message:
            self._token = Secret("")
        else:
            reach = Reach.NEVER if error.reach is Reach.NEVER else Reach.NOBODY
            self._failure = CallError(error.code, error.message, reach)

    def check(self) -> None:
        """Raises `CallError` if the last login failed: what it was for has reached nobody."""
        if self._failure is not None and self._token is None:
            raise CallError(*self._failure.args)

    def was_refused(self, metadata: Metadata, message: str) -> bool:
        """A call with this metadata has failed: whether a new token may help."""
        if message not in TOKEN_REFUSALS:
            return False
        if self.metadata() == metadata:
            self._token = None  # nobody has renewed it yet
        return True

    def has_new_password(self, password: str) -> None:
        """Also ends the tokens that were had for the old one."""
        self._password, self._token = Secret(password), None

    def __getstate__(self) -> tuple[str, Secret, Secret | None]:
        return self.user, self._password, self._token

    def __setstate__(self, state: tuple[str, Secret, Secret | None]) -> None:
        self.user, self._password, self._token = state
        self._failure, self.logins = None, 0

    def __repr__(self) -> str:
        return f"Identity({self.user!r})"


class Bearer(Identity):
    """Has a token from elsewhere, such as a JWT, which nobody here can renew."""

    def __init__(self, token: str) -> None:
        super().__init__("", "")
        self._token = Secret(token)

    def was_refused(self, metadata: Metadata, message: str) -> bool:
        return False


def identity_of(user: str | None, password: str | None, token: str | None) -> Identity | None:
    """Raises ValueError if they do not go together."""
    if token is not None:
        if user is not None or password is not None:
            raise ValueError("pass either a token, or a user and a password")
        return Bearer(token)
    if user is None and password is None:
        return None
    if not user or password is None:
        raise ValueError("pass both user and password, or neither")
    return Identity(user, password)
