# etcray: pure
"""What applying one entry did to each of its commands.

The log cannot tell: whether a command makes a revision depends on the state, and so does whether its batch
is a retry. Outcomes are for inspection only. They are no part of the state, and are not stored.
"""

from __future__ import annotations

import msgspec


class Outcomes(msgspec.Struct, frozen=True, array_like=True, gc=False):
    revision_before: int
    revisions: list[list[int]]
    """For each batch, `BatchAnswer.revisions`; `errors` likewise."""
    errors: list[list[int]]
    retries: list[int]
    """The places of the batches that had been applied before, and changed nothing this time."""


encode_outcomes = msgspec.msgpack.Encoder().encode
decode_outcomes = msgspec.msgpack.Decoder(Outcomes).decode
