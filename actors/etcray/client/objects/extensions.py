# etcray: pure
"""Tries the calls that only etcray has, and remembers for a while which ones a store lacks."""

from __future__ import annotations

from typing import Final, TypeVar

from etcray.client.core import calls, http2, steps
from etcray.client.core.steps import Context, Steps
from etcray.client.errors import EtcrayError, NotAnsweredError
from etcray_storage import errors as store
from etcray_storage.errors import Code

T = TypeVar("T")

_BELOW_ITS_VERSION: Final = (store.NOT_CAPABLE.message, store.MALFORMED_REQUEST.message)
"""The second is the answer if the cluster version rises while the gateway resends a refused command."""


def attempt(context: Context, call: calls.PreparedCall[T]) -> Steps[tuple[T | None, bool]]:
    """As `steps.attempts`, with None for the response of a store that lacks the call."""
    try:
        return (yield from steps.attempts(context, lambda _: call, is_final=_is_lacking))
    except EtcrayError as error:
        if not _is_lacking(error):
            raise
        if error.code is not Code.UNAVAILABLE or error.message in _BELOW_ITS_VERSION:  # else it may be brief
            context.note_lack(call.method)
        return None, isinstance(error, NotAnsweredError)


def _is_lacking(error: EtcrayError) -> bool:
    """A proxy that routes only etcd's services may answer with any HTTP error."""
    is_of_proxy = error.message.startswith(http2.HTTP_STATUS)
    return is_of_proxy or error.code is Code.UNIMPLEMENTED or error.message in _BELOW_ITS_VERSION
