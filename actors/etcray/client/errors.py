"""The client's exceptions, grouped by what the caller can do about them.

Each has the gRPC status code and the server's message. Messages of the store are the same as etcd's.
"""

from __future__ import annotations

import enum
from typing import Final

from etcray_storage import errors as store
from etcray_storage.errors import Code


class EtcrayError(Exception):
    """A call failed. `code` is the gRPC status, `message` the server's text."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return f"{self.message} ({self.code.name})"


class UnavailableError(EtcrayError):
    """The call timed out and nothing was changed: it was a read, or a write that was never sent. It is safe
    to retry."""

    def __init__(self, code: Code, message: str, *, is_passing: bool = True) -> None:
        super().__init__(code, message)
        self.is_passing = is_passing
        """Whether a retry may help. It is False if the cause is the configuration."""


class StaleCacheError(UnavailableError):
    """A cached view is older than its `max_staleness`, or could not be brought up to date within the client's
    timeout. It recovers by itself."""


class NotAnsweredError(EtcrayError):
    """A write was sent but got no response: it may have been applied, may be applied later, or never. Read
    the key before you retry, or use a transaction that is safe to repeat."""


class InvalidRequestError(EtcrayError):
    """The request is invalid; retrying does not help."""


class CompactedError(InvalidRequestError):
    """The revision was compacted. Read at a newer one; after a failed watch, read the current state and watch
    from there."""

    def __init__(self, code: Code, message: str, compact_revision: int = 0) -> None:
        super().__init__(code, message)
        self.compact_revision = compact_revision
        """The oldest remaining revision. The server reports it only to watches; otherwise it is 0."""

    def __str__(self) -> str:
        oldest = f"; the oldest one left is {self.compact_revision}" if self.compact_revision else ""
        return f"{super().__str__()}{oldest}"


class HistoryGapError(InvalidRequestError):
    """A change feed has reached revisions that were pruned from the history, or lost in a gap."""

    def __init__(self, code: Code, message: str, first_revision: int = 0, last_revision: int = 0) -> None:
        super().__init__(code, message)
        self.first_revision = first_revision
        """The first revision whose changes may be missing."""
        self.last_revision = last_revision
        """The last such revision. The state at it is known, so a feed can continue from there."""


class FutureRevisionError(InvalidRequestError):
    """The store has not reached this revision. Read at an older one, or wait."""


class HistoryChangedError(FutureRevisionError):
    """A change feed has read revisions that this cluster does not have: it was restored or replaced."""

    def __init__(self, code: Code, message: str, shared_revision: int = 0) -> None:
        super().__init__(code, message)
        self.shared_revision = shared_revision
        """The changes up to this one are still valid; 0 if it is an unrelated cluster."""


class NotFoundError(EtcrayError):
    """The lease or the member that the request names does not exist."""


class PreconditionError(EtcrayError):
    """The cluster's state does not allow this request; nothing was changed."""


class ExhaustedError(EtcrayError):
    """The store is full or overloaded, and nothing was changed. Free space or retry later; the message says
    which."""


class CacheTooLargeError(ExhaustedError):
    """The keys of a cached view need more memory than its `max_bytes`."""


class AccessDeniedError(EtcrayError):
    """Authentication failed, or permission was denied."""


class SqlError(EtcrayError):
    """A SQL query was rejected or stopped."""

    def __init__(self, code: Code, message: str, reason: str = "") -> None:
        super().__init__(code, message)
        self.args = (code, message, reason)  # older pickles have the reason only among the attributes
        self.reason = reason
        """Correct the query after invalid, refused or retention. Ask for less, or raise the limits, after
        timeout, too_many_rows or out_of_memory. Retry after busy or cancelled."""

    def __str__(self) -> str:
        return self.message


class CorruptError(EtcrayError):
    """The members' data has diverged, and the cluster rejects writes until an operator intervenes."""


class WatchCancelledError(EtcrayError):
    """The watch was cancelled by this client."""


class LeaseLostError(EtcrayError):
    """The lease expired or was revoked: its keys are deleted, or soon will be."""


class LockLostError(LeaseLostError):
    """The lock's lease was lost, and another client may hold the lock. Stop using the protected resource;
    `fencing_token` identifies late writes."""


class NotLeaderError(EtcrayError):
    """This instance is not the election's leader."""


class LockTimeoutError(EtcrayError, TimeoutError):
    """The lock was not acquired within the timeout."""


_BY_CODE: Final[dict[Code, type[EtcrayError]]] = {
    Code.UNAVAILABLE: UnavailableError,
    Code.DEADLINE_EXCEEDED: UnavailableError,
    Code.INVALID_ARGUMENT: InvalidRequestError,
    Code.OUT_OF_RANGE: InvalidRequestError,
    Code.UNIMPLEMENTED: InvalidRequestError,
    Code.NOT_FOUND: NotFoundError,
    Code.FAILED_PRECONDITION: PreconditionError,
    Code.RESOURCE_EXHAUSTED: ExhaustedError,
    Code.PERMISSION_DENIED: AccessDeniedError,
    Code.UNAUTHENTICATED: AccessDeniedError,
    Code.DATA_LOSS: CorruptError,
}

OLD_REVISION: Final = "auth: revision in header is old"
"""etcd 3.5's message for an outdated token, if it notices that while applying the request."""

_BY_MESSAGE: Final[dict[str, type[EtcrayError]]] = {
    store.COMPACTED.message: CompactedError,
    store.FUTURE_REV.message: FutureRevisionError,
    store.AUTH_FAILED.message: AccessDeniedError,
    store.USER_EMPTY.message: AccessDeniedError,
    store.AUTH_OLD_REVISION.message: AccessDeniedError,
    OLD_REVISION: AccessDeniedError,
}

_UNKNOWN_OUTCOME_CODES: Final = frozenset(
    {Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED, Code.INTERNAL}
)
"""A server that times out or shuts down returns these while a write may still be applied."""


class Reach(enum.Enum):
    """How far a failed call got."""

    NOT_RECEIVED = "no server can have acted on it"
    MISCONFIGURED = "no server has acted on it, and none will until a certificate or an endpoint changes"
    ANSWERED = "the server has answered with the error"
    UNKNOWN = "a server may have acted on it, but has not said so"


class CallError(Exception):
    """A call failed on one connection. `error_for` turns this into the exception for the caller."""

    def __init__(self, code: Code, message: str, reach: Reach) -> None:
        super().__init__(code, message, reach)
        self.code = code
        self.message = message
        self.reach = reach


def error_for(failure: CallError, *, writes: bool) -> EtcrayError:
    """The exception for a call whose last attempt has failed."""
    code, message = failure.code, failure.message
    is_open = failure.reach is Reach.UNKNOWN or (
        failure.reach is Reach.ANSWERED and code in _UNKNOWN_OUTCOME_CODES
    )
    if writes and is_open:
        return NotAnsweredError(code, message)
    if failure.reach is Reach.MISCONFIGURED:
        return UnavailableError(code, message, is_passing=False)
    kind = _BY_MESSAGE.get(message) or _BY_CODE.get(code, EtcrayError)
    return kind(code, message)
