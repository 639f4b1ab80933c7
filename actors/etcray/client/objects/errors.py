"""The errors that distributed objects add to those of the client."""

from __future__ import annotations

from etcray.client.errors import EtcrayError, InvalidRequestError


class CodecError(InvalidRequestError):
    """A value cannot be encoded or decoded with the chosen codec. Nothing was changed."""


class ValueTooLargeError(InvalidRequestError):
    """A value is larger than 1 MiB when encoded. Nothing was changed."""


class FencedError(EtcrayError):
    """The write was refused because the state or the message no longer belongs to the writer."""


class BarrierBrokenError(EtcrayError):
    """A participant died, failed or timed out. Every `wait` raises this until the barrier is `reset`."""
