# etcray: pure
"""The SQL that masks Kubernetes Secrets in the columns of a view.

A Secret's bytes and text are NULL, so that no program can take a mask for the value and write it back. Its
JSON has the masks of `etcray log`.

Masks are the last step of a view. Whatever it computes before, such as sizes and changed paths, comes from
the real values. Other columns pass unchanged, so conditions on them reach the files as they do without masks.
`execution.secrets` implements both functions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from etcray_storage.kubernetes.masking import AFTER, BEFORE, MASK

TEST_FUNCTION: Final = "masking_applies"
JSON_FUNCTION: Final = "masking_json"

Masking = Callable[..., str]
"""This is `masked` or `unmasked`."""

_KIND: Final = b"Secret".hex().upper()
_TYPE_BYTES: Final = 32
"""A protobuf names its kind within this many bytes."""


def unmasked(query: str, new: str = "", old: str | None = None) -> str:
    return query


def masked(query: str, new: str = "", old: str | None = None) -> str:
    """`new` and `old` are what the names of the query's columns have before `value`."""
    columns = []
    for side, json in masked_json(new, old).items():
        for name in (f"{side}value", f"{side}value_text"):
            columns.append(f"CASE WHEN {_is_secret(side)} THEN NULL ELSE {name} END AS {name}")
        columns.append(f"{json} AS {side}value_json")
    return f"SELECT * REPLACE ({', '.join(columns)}) FROM ({query})"


def masked_json(new: str, old: str | None) -> dict[str, str]:
    """An expression for the JSON of each side. The masks of two sides differ where their values do."""
    sides = [(new, "NULL::BLOB", MASK)]
    if old is not None:
        sides = [(new, f"{old}value", AFTER), (old, f"{new}value", BEFORE)]
    return {
        side: f"""CASE WHEN {_is_secret(side)}
            THEN {JSON_FUNCTION}({side}value, {side}mod_revision, {other}, '{if_changed}')::JSON
            ELSE {side}value_json END"""
        for side, other, if_changed in sides
    }


def _is_secret(side: str) -> str:
    """Only the values that may be Secrets reach Python."""
    value = f"{side}value"
    return f"""CASE WHEN key_text IS NULL OR contains(key_text, '/secrets/')
        OR contains(hex({value}[:{_TYPE_BYTES}]), '{_KIND}') OR contains({value}_text, '"Secret"')
        THEN {TEST_FUNCTION}(key, {value}) END"""
