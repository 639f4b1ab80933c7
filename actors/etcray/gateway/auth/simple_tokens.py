# etcray: pure
"""Simple tokens. They look like etcd's (letters, a dot, a number), but are signed with the cluster's secret,
so that any gateway can verify them."""

from __future__ import annotations

import hashlib
import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Final

import msgspec

SIGNATURE_BYTES: Final = 16
ID_BYTES: Final = 16


class Claim(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The content of a token."""

    user: str
    credentials: int
    """See `commands.Credentials`."""
    made_at: float
    """The time of issue, in seconds since 1970."""


_decode: Final = msgspec.msgpack.Decoder(Claim).decode


def make_token(secret: bytes, claim: Claim) -> str:
    assert secret, "a token without a secret"
    encoded = msgspec.msgpack.encode(claim)
    return _text(_sign(secret, encoded) + encoded, claim)


def read_token(secret: bytes, token: str) -> Claim | None:
    """Return the token's claim, or None unless `make_token` returned exactly this text for this secret."""
    letters = token.partition(".")[0]
    if not secret or not letters.isascii():
        return None
    try:
        data = urlsafe_b64decode(letters + "=" * (-len(letters) % 4))
    except ValueError:
        return None
    signature, encoded = data[:SIGNATURE_BYTES], data[SIGNATURE_BYTES:]
    if not hmac.compare_digest(signature, _sign(secret, encoded)):
        return None
    claim = _decode(encoded)
    return claim if token == _text(data, claim) else None  # base64 has several spellings of the same bytes


def token_id(token: str) -> bytes:
    """Identifies a token without disclosing it."""
    return hashlib.blake2b(token.encode(), digest_size=ID_BYTES).digest()


def _text(data: bytes, claim: Claim) -> str:
    return f"{urlsafe_b64encode(data).rstrip(b'=').decode()}.{claim.credentials}"


def _sign(secret: bytes, encoded: bytes) -> bytes:
    return hmac.digest(secret, encoded, "sha256")[:SIGNATURE_BYTES]
