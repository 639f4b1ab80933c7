# etcray: pure
"""A client's credentials: its user, password and token. Pure.

The client logs in before its first call. It logs in again when a server rejects the token, or requires one
because auth was enabled meanwhile. A request that was rejected for its token had no effect, so it is resent.
"""

from __future__ import annotations

import base64
import hashlib
from typing import Final

from etcray.client.core.http2 import Metadata
from etcray.client.errors import OLD_REVISION, CallError, Reach
from etcray_storage import errors as store
from etcray_storage.proto import rpc_pb2

METHOD: Final = "/etcdserverpb.Auth/Authenticate"
TOKEN: Final = "token"
"""The metadata key of the token."""
LOGINS_MAX: Final = 3
"""Consecutive logins for one call, or for a client's watches, while each new token is rejected too."""

TOKEN_REFUSALS: Final = frozenset(
    {
        store.INVALID_AUTH_TOKEN.message,
        store.USER_EMPTY.message,
        store.AUTH_OLD_REVISION.message,
        OLD_REVISION,
    }
)


class Secret:
    """A string that is hidden from reprs, logs and tracebacks, and is not plain text in a pickle."""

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


class LoginState:
    def __init__(self, token: Secret | None = None) -> None:
        self.token = token
        """The token is None if a login is needed, and empty if authentication is disabled."""
        self.failure: CallError | None = None
        """The error of the last login."""
        self.count = 0
        """The number of finished logins, successful or not."""


class Identity:
    """The credentials and the token. They are pickled with the client, so a copy need not log in again."""

    _has_logged_in = False

    def __init__(self, user: str, password: str) -> None:
        self.user = user
        self._password = Secret(password)
        self.login = LoginState()

    def share(self, login: LoginState) -> None:
        """Use the login of other clients with the same credentials."""
        if login.token is None and not login.count:
            login.token = self.login.token
        self.login = login

    def metadata(self) -> Metadata | None:
        """The metadata for a call; None if a login is needed first."""
        token = self.login.token
        if token is None:
            return None
        return ((TOKEN, token.reveal()),) if token.reveal() else ()

    def request(self) -> bytes:
        """The Authenticate request."""
        message = rpc_pb2.AuthenticateRequest(name=self.user, password=self._password.reveal())
        return message.SerializeToString()

    def logged_in(self, answer: bytes) -> None:
        self.login.count += 1
        self.login.failure, self._has_logged_in = None, True
        self.login.token = Secret(rpc_pb2.AuthenticateResponse.FromString(answer).token)

    def failed(self, error: CallError) -> None:
        """Record a failed login. If auth is disabled, the client continues without a token."""
        self.login.count += 1
        if error.message == store.AUTH_NOT_ENABLED.message:
            self.login.token = Secret("")
        else:
            reach = Reach.MISCONFIGURED if error.reach is Reach.MISCONFIGURED else Reach.NOT_RECEIVED
            self.login.failure = CallError(error.code, error.message, reach)

    def check(self) -> None:
        """Raises `CallError` if the last login failed. The call that needed it was not sent."""
        if self.login.failure is not None and self.login.token is None:
            raise CallError(*self.login.failure.args)

    def was_refused(self, metadata: Metadata, message: str) -> bool:
        """Whether a new token may help a call that failed with `message`. Drops a rejected token."""
        if message not in TOKEN_REFUSALS:
            return False
        if self.metadata() == metadata:
            self.login.token = None  # nobody has renewed it yet
        return True

    def forget_disabled(self) -> None:
        """Log in again if the last login found auth disabled: it may have been enabled since."""
        if self.user and self.metadata() == ():
            self.login.token = None

    def forget_inherited(self) -> None:
        """Log in again if the token is from another client: it may have expired long ago."""
        if self.user and not self._has_logged_in:
            self.login.token = None

    def set_password(self, password: str) -> None:
        """Switch to a new password. Clients that have the old one must not get the new token."""
        self._password, self.login = Secret(password), LoginState()

    def fingerprint(self) -> bytes:
        """A digest that is equal for equal credentials."""
        return hashlib.sha256(self.request()).digest()

    def __getstate__(self) -> tuple[str, Secret, Secret | None]:
        return self.user, self._password, self.login.token

    def __setstate__(self, state: tuple[str, Secret, Secret | None]) -> None:
        self.user, self._password, token = state
        self.login = LoginState(token)

    def __repr__(self) -> str:
        return f"Identity({self.user!r})"


class Bearer(Identity):
    """An external token, such as a JWT, which the client cannot renew."""

    def __init__(self, token: str) -> None:
        super().__init__("", "")
        self.login.token = Secret(token)

    def was_refused(self, metadata: Metadata, message: str) -> bool:
        return False

    def fingerprint(self) -> bytes:
        return hashlib.sha256(repr(self.metadata()).encode()).digest()


def identity_of(user: str | None, password: str | None, token: str | None) -> Identity | None:
    """The identity for these arguments. Raises ValueError for an invalid combination."""
    if token is not None:
        if user is not None or password is not None:
            raise ValueError("pass either a token, or a user and a password")
        return Bearer(token)
    if user is None and password is None:
        return None
    if not user or password is None:
        raise ValueError("pass both user and password, or neither")
    return Identity(user, password)
