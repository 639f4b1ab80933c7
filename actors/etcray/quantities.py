"""Times, spans of time and amounts of bytes as people write them, and what is said beside what is stored."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final, Literal, TypeVar

import msgspec

from etcray.errors import OptionsError
from etcray.terminal import harmless

OFF: Final = "off"
Limit = int | Literal["off"] | None
"""What a person says of a limit that is stored: so much, none any more, or nothing: then it stays."""

S = TypeVar("S", bound=msgspec.Struct)

_SECONDS: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400, "w": 7 * 86_400}
_BYTES: Final = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}


def settled(stored: S, **said: Any) -> S:
    """What holds from now on, by fields: what is not said (None) stays as it is stored, and `off` is the
    default."""
    defaults = {field.name: field.default for field in msgspec.structs.fields(stored)}
    new = {name: defaults[name] if one == OFF else one for name, one in said.items() if one is not None}
    return msgspec.structs.replace(stored, **new)


def parse_seconds(text: str) -> int:
    """90d, 12h, 30m, 45s or 2w. Raises OptionsError."""
    found = re.fullmatch(r"(\d+)([smhdw])", text.strip().lower())
    if found is None:
        raise OptionsError(f"{text!r} is not a duration: use a form such as 90d, 12h, 30m or 45s")
    return int(found[1]) * _SECONDS[found[2]]


def parse_bytes(text: str) -> int:
    """500M, 20G, or a plain number; units are powers of 1024. Raises OptionsError."""
    found = re.fullmatch(r"(\d+)([kmgt]?)(?:i?b)?", text.strip().lower())
    if found is None:
        raise OptionsError(f"{text!r} is not a size: use a form such as 500M or 20G, or a number of bytes")
    return int(found[1]) * _BYTES[found[2]]


def parse_count(text: str) -> int:
    """A plain number. Raises OptionsError."""
    if not text.strip().isdecimal():
        raise OptionsError(f"{text!r} is not a whole number, such as 1000000")
    return int(text)


def parse_limit(text: str | None, parse: Callable[[str], int]) -> Limit:
    """`off`, or what `parse` makes of it. Raises OptionsError."""
    if text is None:
        return None
    return OFF if text.strip().lower() == OFF else parse(text)


def show_seconds(seconds: int) -> str:
    """In the largest unit that holds it exactly."""
    unit = max((unit for unit, size in _SECONDS.items() if seconds % size == 0), key=_SECONDS.__getitem__)
    return f"{seconds // _SECONDS[unit]}{unit}"


def show_size(count: float) -> str:
    """About so much."""
    for unit in ("B", "KiB", "MiB"):
        if count < 1024:
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1024
    return f"{count:.1f} GiB"


def show_key(key: bytes) -> str:
    """For people: harmless, and with what is no text written out."""
    return harmless(key.decode(errors="surrogateescape"))


def show_time(time_ms: int) -> str:
    """As a clock here shows it."""
    return datetime.fromtimestamp(time_ms / 1000).astimezone().isoformat(" ", "milliseconds")


def show_bytes(count: int) -> str:
    """In the largest unit that holds it exactly."""
    unit = max((unit for unit, size in _BYTES.items() if count % size == 0), key=_BYTES.__getitem__)
    return f"{count // _BYTES[unit]}{unit.upper()}"
