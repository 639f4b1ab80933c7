"""What the argument of `etcray log` names. All forms of the command ask here.

The first of these that the history has seen is meant: a key, a prefix of keys, or a Kubernetes kind, which
may be followed by `/NAME`. A change feed, which is `--follow` without filters, takes a key for a prefix too:
what a consumer gets must not depend on whether that key existed when it started.
"""

from __future__ import annotations

import os
import re
from typing import Any, Final, NamedTuple

from etcray.cli.client_options import ClientOptions
from etcray.client import Client
from etcray.client.values import FROM_KEY_END, prefix_end
from etcray_storage.protocol.own_keys import OWN_PREFIX, hides_own_keys

_OBJECTS: Final = re.compile(r"[A-Za-z][\w.-]*(/[^/,\s]+)?")
_UNKNOWN_KIND: Final = "SELECT note FROM change_log(0, 0, kinds := ?) WHERE entry IN ('unknown', 'warning')"


class Subject(NamedTuple):
    """With neither `key` nor `objects`, it stands for all keys."""

    key: bytes | None = None
    is_prefix: bool = False
    objects: str = ""
    """`KIND` or `KIND/NAME`."""
    warnings: tuple[str, ...] = ()


def find(
    text: str | None, at: ClientOptions, *, prefix: bool, has_kinds: bool, is_feed: bool, stale: bool
) -> Subject:
    """An argument that matches nothing is taken for a prefix, with a warning. With `has_kinds`, an option
    selects the kinds, so the argument cannot. Raises EtcrayError."""
    if text is None:
        return Subject()
    key = os.fsencode(text)
    warnings = []
    with at.client() as client:
        may_be_key = not (prefix or is_feed)
        if may_be_key and _has_rows(client, *key_condition(key, prefix=False), stale):
            return Subject(key)
        if _has_rows(client, *key_condition(key, prefix=True), stale):
            if may_be_key and text and not text.endswith("/"):
                warnings.append(f"{text!r} is no key, so these are the keys that begin with it")
            return Subject(key, is_prefix=True, warnings=tuple(warnings))
        if prefix or has_kinds or text.startswith("/"):
            warnings.append(f"the history has no key that begins with {text!r}")
            return Subject(key, is_prefix=True, warnings=tuple(warnings))
        warnings.append(f"the history has no key, prefix or object {text!r}; objects are named as KIND/NAME")
        if _OBJECTS.fullmatch(text):
            kind = text.partition("/")[0]
            notes = client.sql(_UNKNOWN_KIND, [kind], stale=stale, timeout=client.timeout).fetchall()
            if not notes:
                return Subject(objects=text)
            warnings += [note for (note,) in notes]
    return Subject(key, is_prefix=True, warnings=tuple(warnings))


def key_condition(key: bytes, *, prefix: bool) -> tuple[str, list[Any]]:
    """A SQL condition that selects the key or prefix, and its parameters. An empty prefix matches all
    keys."""
    if not prefix:
        return "key = ?", [key]
    if not key:
        return "true", []
    end = prefix_end(key)
    return ("key >= ?", [key]) if end == FROM_KEY_END else ("key >= ? AND key < ?", [key, end])


def shown_condition(key: bytes, *, prefix: bool) -> tuple[str, list[Any]]:
    """As `key_condition`, without etcray's own keys unless they are named."""
    condition, parameters = key_condition(key, prefix=prefix)
    if not (prefix and hides_own_keys(key)):
        return condition, parameters
    own, bounds = key_condition(OWN_PREFIX, prefix=True)
    return f"{condition} AND NOT ({own})", parameters + bounds


def was_key(client: Client, key: bytes) -> bool:
    """Whether the history has seen exactly this key."""
    return _has_rows(client, *key_condition(key, prefix=False), stale=False)


def _has_rows(client: Client, condition: str, parameters: list[Any], stale: bool) -> bool:
    query = f"SELECT 1 FROM history WHERE {condition} LIMIT 1"
    return bool(client.sql(query, parameters, stale=stale, timeout=client.timeout).arrow().num_rows)
