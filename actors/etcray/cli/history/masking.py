"""Masks the values of Kubernetes Secrets on screen. The names of their entries stay visible.

The console's `shared/masking.js` has the same rules.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from etcray_storage.kubernetes import object_json
from etcray_storage.kubernetes.digest import LAST_APPLIED
from etcray_storage.query.changes.field_changes import Field

MASK: Final = "***"
BEFORE: Final = f"{MASK} (before)"
AFTER: Final = f"{MASK} (after)"

_PUBLIC_PATH: Final = re.compile(r"(apiVersion|kind|metadata|type|immutable)($|[.\[])")


def masked_field(field: Field) -> Field:
    """Mask a changed field of a Secret. One without a path holds the whole object."""
    if _PUBLIC_PATH.match(field.path):
        return field
    if field.change not in ("added", "removed"):
        return Field(field.path, field.change, BEFORE, AFTER)
    text = MASK
    if not field.path and (secret := _secret((field.old or field.new or "").encode())):
        text = _masked(secret, {}, MASK).decode()
    if field.change == "added":
        return Field(field.path, field.change, new=text)
    return Field(field.path, field.change, old=text)


def masked_pair(old: bytes | None, new: bytes | None) -> tuple[bytes | None, bytes | None]:
    """Replace each Secret by JSON with masks. These differ where the values do. Other values stay."""
    before, after = _secret(old), _secret(new)
    return _masked(before, after, BEFORE) if before else old, _masked(after, before, AFTER) if after else new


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
        if not _PUBLIC_PATH.match(name):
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
