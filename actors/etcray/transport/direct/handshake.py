# etcray: pure
"""Both ends of a connection prove that they belong to the same cluster. Pure: nonces are given.

    listener -> dialler   CHALLENGE   a nonce
    dialler -> listener   PROOF       who it is, whom it means, a nonce of its own; HMAC over all of it
    listener -> dialler   WELCOME     HMAC over the same, with another label

The key is made from the cluster's token, which only its own processes have. Each proof covers the other
end's fresh nonce, so none can be used twice, and the labels keep one from being sent back as the other. A
dialler that was let in by something that does not know the token finds out before it says a word.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Final

import msgspec

from etcray.protocol.spec import Authority, ClusterSpec
from etcray_storage.types import ClusterId, MemberId

NONCE_BYTES: Final = 32
_GREETING: Final = b"etcray stream 1\n"
_DIALLER: Final = b"dialler"
_LISTENER: Final = b"listener"


class HandshakeError(Exception):
    """The other end does not belong to this cluster, or is not the member that was meant."""


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """Who dials, and whom it means."""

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
    """What a process of the cluster knows."""

    cluster: ClusterId
    key: bytes
    authority: Authority | None = None
    """Whom both ends belong to, if they speak TLS between hosts."""

    def __repr__(self) -> str:
        """Without the key."""
        return f"Credentials({self.cluster:x})"


def credentials_of(cluster: ClusterSpec) -> Credentials:
    """Of the cluster's own processes. Another epoch of a cluster is another cluster."""
    label = f"etcray stream/{cluster.cluster_id:x}".encode()
    key = hmac.digest(cluster.token.encode(), label, hashlib.sha256)
    return Credentials(cluster.cluster_id, key, None if cluster.client_tls is None else cluster.authority)


def challenge(nonce: bytes) -> bytes:
    """The listener's first word."""
    assert len(nonce) == NONCE_BYTES, f"invalid nonce of {len(nonce)} bytes"
    return _GREETING + nonce


def prove(credentials: Credentials, challenged: bytes, claim: Claim) -> bytes:
    """The dialler's answer. Raises HandshakeError for what is no challenge."""
    nonce = challenged[len(_GREETING) :]
    if not challenged.startswith(_GREETING) or len(nonce) != NONCE_BYTES:
        raise HandshakeError("the listener is not an etcray member, or speaks another protocol version")
    return _encode(_Proof(claim, _mac(credentials, _DIALLER, nonce, claim)))


def admit(credentials: Credentials, member: MemberId, nonce: bytes, proof: bytes) -> tuple[Claim, bytes]:
    """Who dialled, and the welcome to send. Raises HandshakeError."""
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
