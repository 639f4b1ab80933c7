"""The errors that distributed objects add to those of the client."""

from __future__ import annotations

from etcray.client.errors import EtcrayError, InvalidRequestError, NotFoundError
from etcray_storage.errors import Code


class CodecError(InvalidRequestError):
    """A value cannot be encoded or decoded with the chosen codec. Nothing was changed."""


class ValueTooLargeError(InvalidRequestError):
    """A value is larger than 1 MiB when encoded. Nothing was changed."""


class FencedError(EtcrayError):
    """The write was refused because the state or the message no longer belongs to the writer."""


class RateLimitedError(EtcrayError, TimeoutError):
    """A limiter has no turn for the call within its timeout."""

    def __init__(self, code: Code, message: str, retry_after: float = 0.0) -> None:
        super().__init__(code, message)
        self.retry_after = retry_after
        """Seconds until the call would be admitted, unless others come first."""


class BarrierBrokenError(EtcrayError):
    """A participant died, failed or timed out. Every `wait` raises this until the barrier is `reset`."""


class ItemNotFoundError(NotFoundError):
    """A queue does not know the id: it was never put, was deleted, or its record has expired."""


class ItemExistsError(EtcrayError):
    """A put with `exist_ok=False` has met ids that the queue knows. It has added its other items."""

    def __init__(self, code: Code, message: str, ids: tuple[str, ...] = ()) -> None:
        super().__init__(code, message)
        self.ids = ids
        """The ids of the items that were not added."""


class ItemFailedError(EtcrayError):
    """An item has failed on its last attempt. The message has its last error."""


class ItemCancelledError(EtcrayError):
    """An item was cancelled, so it has no result."""


class ResultTimeoutError(EtcrayError, TimeoutError):
    """An item was not finished within the timeout. It stays in its queue."""


class PermanentError(Exception):
    """Raise this in the function of a worker or a job to fail its item for good, without retries."""


def is_permanent(error: BaseException) -> bool:
    """Whether the function has asked for no retry, also from a task of a TaskGroup."""
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(PermanentError) is not None
    return isinstance(error, PermanentError)


class BrokenProcessError(Exception):
    """Raise this in the function of a worker or a job if its process can serve no more items. It counts as a
    crash of the process."""
