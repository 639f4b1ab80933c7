"""Masks the values of Kubernetes Secrets, for SQL and for `etcray log`. The names of their entries stay
visible. A mask protects against accidents: whoever may read the key can ask for its value.

The console's `shared/masking.js` has the same rules.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from etcray_storage.kubernetes import object_json
from etcray_storage.kubernetes.digest import LAST_APPLIED, decode_identity, digest

MASK: Final = "***"
BEFORE: Final = f"{MASK} (before)"
AFTER: Final = f"{MASK} (after)"

PUBLIC_PATH: Final = re.compile(r"(apiVersion|kind|metadata|type|immutable)($|[.\[])")


def is_secret(key: bytes, value: bytes | None) -> bool:
    """Whether SQL and the commands mask this value. One that cannot be decoded is known by its key."""
    if not value or not (b"Secret" in value or b"/secrets/" in key):
        return False
    return is_secret_identity(digest(key, value).identity)


def is_secret_identity(identity: bytes | None) -> bool:
    return identity is not None and decode_identity(identity).kind.full_name == "Secret"


def masked_object(value: bytes, other: bytes | None, if_changed: str) -> str | None:
    """A Secret as JSON with masks, or None if it cannot be decoded. Entries that have another value in the
    `other` version get the mask `if_changed`."""
    secret = _secret(value)
    return _masked(secret, _secret(other), if_changed).decode() if secret else None


def masked_pair(key: bytes, old: bytes | None, new: bytes | None) -> tuple[bytes | None, bytes | None]:
    """Two versions of a key, with masks for Secrets and for stored manifests of them. The masks differ where
    the values do. Other values stay."""
    return _masked_value(key, old, new, BEFORE), _masked_value(key, new, old, AFTER)


def _masked_value(key: bytes, value: bytes | None, other: bytes | None, if_changed: str) -> bytes | None:
    if secret := _secret(value):
        return _masked(secret, _secret(other), if_changed)
    if is_secret(key, value):
        return (MASK if other in (None, value) else if_changed).encode()
    return value


def _secret(value: bytes | None) -> dict[str, Any]:
    """The decoded object. It is empty if the value is no Secret."""
    if value is None or b"Secret" not in value:
        return {}
    try:
        found = json.loads(object_json(value) or value)
    except (RecursionError, ValueError):  # not JSON, or beyond the limits of Python's parser
        return {}
    match found:
        case {"apiVersion": "v1", "kind": "Secret"}:
            return dict(found)
    return {}


def _masked(secret: dict[str, Any], other: dict[str, Any], if_changed: str) -> bytes:
    shown = dict(secret)
    for name, entries in secret.items():
        if not PUBLIC_PATH.match(name):
            shown[name] = _masked_entries(entries, other.get(name), if_changed)
    match secret:
        case {"metadata": {"annotations": dict(annotations)}} if LAST_APPLIED in annotations:
            shown["metadata"] = secret["metadata"] | {"annotations": annotations | {LAST_APPLIED: MASK}}
    return json.dumps(shown).encode()


def _masked_entries(entries: object, others: object, if_changed: str) -> object:
    if not isinstance(entries, dict):
        return MASK
    known = others if isinstance(others, dict) else {}
    return {name: MASK if known.get(name, value) == value else if_changed for name, value in entries.items()}
