# etcray: pure
"""The handshake in which both ends prove that they belong to the same cluster. The caller supplies nonces.

1. CHALLENGE, from the listener: a nonce.
2. PROOF, from the dialler: its role, the member that it wants, its own nonce, and an HMAC of all that.
3. WELCOME, from the listener: an HMAC of the same, with another label.

The key is derived from the cluster's token. Each proof covers the other end's fresh nonce, so it cannot be
replayed, and the labels keep a proof from being reflected. A dialler detects a listener without the token
before it sends any request.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Final

import msgspec

from etcray.protocol.spec import Authority, ClusterSpec
from etcray_storage.protocol.types import ClusterId, MemberId

NONCE_BYTES: Final = 32
_GREETING: Final = b"etcray stream 1\n"
_DIALLER: Final = b"dialler"
_LISTENER: Final = b"listener"


class HandshakeError(Exception):
    """The other end does not belong to this cluster, or is not the member that was meant."""


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """The dialler's cluster and role, and the member that it wants to reach."""

    cluster: ClusterId
    recipient: MemberId
    role: str
    """member, gateway or history"""
    nonce: bytes


class _Proof(msgspec.Struct, frozen=True, array_like=True):
    claim: Claim
    mac: bytes


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_proof: Final = msgspec.msgpack.Decoder(_Proof).decode


class Credentials(msgspec.Struct, frozen=True):
    """The secrets with which a process of the cluster authenticates."""

    cluster: ClusterId
    key: bytes
    authority: Authority | None = None
    """The cluster's CA, if connections between hosts use TLS."""

    def __repr__(self) -> str:
        """Omits the key."""
        return f"Credentials({self.cluster:x})"


def credentials_of(cluster: ClusterSpec) -> Credentials:
    """Derive the credentials from a spec. Each epoch of a cluster has its own."""
    label = f"etcray stream/{cluster.cluster_id:x}".encode()
    key = hmac.digest(cluster.token.encode(), label, hashlib.sha256)
    return Credentials(cluster.cluster_id, key, None if cluster.client_tls is None else cluster.authority)


def challenge(nonce: bytes) -> bytes:
    """Return the listener's first message."""
    assert len(nonce) == NONCE_BYTES, f"invalid nonce of {len(nonce)} bytes"
    return _GREETING + nonce


def prove(credentials: Credentials, challenged: bytes, claim: Claim) -> bytes:
    """Return the dialler's proof. Raises HandshakeError if the challenge is invalid."""
    nonce = challenged[len(_GREETING) :]
    if not challenged.startswith(_GREETING) or len(nonce) != NONCE_BYTES:
        raise HandshakeError("the listener is not an etcray member, or speaks another protocol version")
    return _encode(_Proof(claim, _mac(credentials, _DIALLER, nonce, claim)))


def admit(credentials: Credentials, member: MemberId, nonce: bytes, proof: bytes) -> tuple[Claim, bytes]:
    """Check a proof. Returns the dialler's claim and the welcome to send. Raises HandshakeError."""
    try:
        claim, mac = msgspec.structs.astuple(_decode_proof(proof))
    except msgspec.DecodeError as error:
        raise HandshakeError(f"malformed handshake: {error}") from error
    if not hmac.compare_digest(mac, _mac(credentials, _DIALLER, nonce, claim)):
        raise HandshakeError("wrong cluster token")
    if claim.cluster != credentials.cluster:
        raise HandshakeError(f"the peer asked for cluster {claim.cluster:x}")
    if claim.recipient != member:
        raise HandshakeError(f"the peer asked for member {claim.recipient:x}")
    return claim, _mac(credentials, _LISTENER, nonce, claim)


def check_welcome(credentials: Credentials, challenged: bytes, claim: Claim, welcome: bytes) -> None:
    """Raises HandshakeError if the listener does not know the token."""
    nonce = challenged[len(_GREETING) :]
    if not hmac.compare_digest(welcome, _mac(credentials, _LISTENER, nonce, claim)):
        raise HandshakeError("the listener does not know the cluster token")


def _mac(credentials: Credentials, label: bytes, nonce: bytes, claim: Claim) -> bytes:
    """The parts are of fixed lengths or self-delimiting, so no two claims have the same text."""
    return hmac.digest(credentials.key, label + b"\0" + nonce + _encode(claim), hashlib.sha256)
