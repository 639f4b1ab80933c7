"""Finds the secrets that an encoded spec leaves out (`ClusterSpec.withholds_secrets`).

A process takes them from a `cluster.json` on its own disk. Without one it asks the supervisor, and then the
other nodes. It sends a new X25519 public key, and the answer is encrypted to that key, so a passive listener
on Ray's connections learns nothing. The caller is not authenticated: anybody who can run code in the Ray
cluster can read the files as well.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from etcray.protocol.spec import ClusterSpec, Secrets, cluster_directory, supervisor_actor_name
from etcray.runtime import ray_runtime
from etcray_storage.errors import DataDirectoryError
from etcray_storage.files.atomic import replace_file

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

SUPERVISOR_SECONDS: Final = 10.0
NODES_SECONDS: Final = 60.0
CACHED_MAX: Final = 64
"""Clusters whose secrets one process keeps in memory."""
OFFER_FILE: Final = ".secrets.json"
"""Exists in the cluster's directory during `offering`."""
_KEY_BYTES: Final = 32
_NONCE: Final = bytes(12)
"""A constant nonce is safe because each key encrypts only one message."""

_cached: Final[dict[bytes, Secrets]] = {}


class _File(msgspec.Struct):
    """The part of `cluster.json` that is read here."""

    cluster: Secrets


def find(fingerprint: bytes, name: str, directory: str, of_token: bytes = b"") -> Secrets:
    """Find the secrets with this fingerprint. Raises DataDirectoryError if no live node has them.

    `of_token`, the fingerprint of the token alone, is the fallback for this case: a start from an outdated
    `cluster.json` generates a CA, the CA in the log replaces it in every file, and Ray then restarts the
    supervisor with its original spec."""
    try:
        found = _find_here(fingerprint, directory) or _fetch(fingerprint, name, directory)
    except DataDirectoryError:
        if not of_token:
            raise
        return find(of_token, name, directory)
    remember(found)
    return found


def is_ray_encrypted() -> bool:
    """This process's TLS setting must be the same as Ray's, or it could not have connected."""
    return os.environ.get("RAY_USE_TLS", "0").lower() in ("1", "true")


def for_sending(stored: ClusterSpec) -> ClusterSpec:
    """Prepare a spec from a file for a call through Ray. The file describes the Ray of an earlier start."""
    return msgspec.structs.replace(stored, withholds_secrets=not is_ray_encrypted())


def remember(secrets: Secrets) -> None:
    """Let other processes get the secrets from this one, even if no file on its node has them."""
    if len(_cached) >= CACHED_MAX:
        _cached.clear()
    _cached[secrets.fingerprint] = secrets


@contextmanager
def offering(spec: ClusterSpec) -> Iterator[None]:
    """Let other processes find the secrets of a new cluster, which has no `cluster.json` yet. Raises
    DataDirectoryError."""
    path = Path(cluster_directory(spec), OFFER_FILE)
    if spec.withholds_secrets:
        content = msgspec.json.encode(_File(Secrets(spec.token, spec.authority)))
        try:
            replace_file(path, content, path.with_suffix(".new"), durable=False)
        except OSError as error:
            raise DataDirectoryError(f"cannot write {path}: {error.strerror}") from error
    try:
        yield
    finally:
        path.unlink(missing_ok=True)


def _find_here(fingerprint: bytes, directory: str) -> Secrets | None:
    if (cached := _cached.get(fingerprint)) is not None:
        return cached
    root = Path(directory)
    for path in (root / "cluster.json", root / OFFER_FILE, *root.glob("*/cluster.json")):
        with suppress(OSError, msgspec.DecodeError):  # there are other copies
            secrets = msgspec.json.decode(path.read_bytes(), type=_File).cluster
            if fingerprint in (secrets.fingerprint, Secrets(secrets.token).fingerprint):
                return secrets
    return None


def _fetch(fingerprint: bytes, name: str, directory: str) -> Secrets:
    own = _new_key()
    for answer in _answers(name, (fingerprint, directory, own.public_key().public_bytes_raw())):
        if answer:
            plain = _cipher(own, answer[:_KEY_BYTES]).decrypt(_NONCE, answer[_KEY_BYTES:], fingerprint)
            return msgspec.msgpack.decode(plain, type=Secrets)
    raise DataDirectoryError(
        f"no live Ray node has the secrets of cluster {name!r}: start a node that has its {directory}"
    )


def _answers(name: str, request: tuple[bytes, str, bytes]) -> Iterator[bytes]:
    supervisor_name = supervisor_actor_name(name)
    is_supervisor = ray_runtime.own_actor_name() == supervisor_name
    if not is_supervisor and (supervisor := ray_runtime.find_actor(supervisor_name)) is not None:
        call = supervisor.__ray_call__.remote(lambda _actor: answer(*request))
        yield from ray_runtime.wait_for([call], SUPERVISOR_SECONDS)
    tasks = [ray_runtime.run_on(node["NodeID"], answer, *request) for node in ray_runtime.probed_nodes()]
    yield from ray_runtime.wait_for(tasks, NODES_SECONDS)


def answer(fingerprint: bytes, directory: str, public_key: bytes) -> bytes:
    """A new public key, and the secrets encrypted to the caller's. Empty if this node lacks them."""
    secrets = _find_here(fingerprint, directory)
    if secrets is None:
        return b""
    own = _new_key()
    encrypted = _cipher(own, public_key).encrypt(_NONCE, msgspec.msgpack.encode(secrets), fingerprint)
    return bytes(own.public_key().public_bytes_raw() + encrypted)


def _new_key() -> X25519PrivateKey:
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey  # few processes need it

    return X25519PrivateKey.generate()


def _cipher(own: X25519PrivateKey, other: bytes) -> Any:
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PublicKey
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

    shared = own.exchange(X25519PublicKey.from_public_bytes(other))
    both = sorted([own.public_key().public_bytes_raw(), other])
    return ChaCha20Poly1305(hashlib.sha256(b"".join([b"etcray secrets 1", shared, *both])).digest())
