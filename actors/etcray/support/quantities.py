"""Parsing and printing of times, durations and sizes, and updating stored settings with options."""

from __future__ import annotations

import math
import re
from datetime import datetime
from fractions import Fraction
from functools import cache
from typing import Any, Final, Literal, TypeVar

import msgspec

from etcray.errors import OptionsError
from etcray.support.terminal import harmless

OFF: Final = "off"
Limit = int | Literal["off"] | None
"""An option for a stored limit: a number, OFF for no limit, or None to keep the stored one."""

S = TypeVar("S", bound=msgspec.Struct)

_SECONDS: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400, "w": 7 * 86_400}
_UNITS: Final = {
    "ns": Fraction(1, 10**9),
    **dict.fromkeys(("us", "\u00b5s", "\u03bcs"), Fraction(1, 10**6)),
    "ms": Fraction(1, 1000),
    **{unit: Fraction(seconds) for unit, seconds in _SECONDS.items()},
}
_NUMBER: Final = r"\d+(?:\.\d*)?|\.\d+"
_UNIT_WORD: Final = re.compile(r"(?<![a-z])(sec|second|min|minute|hr|hour|day|week)s?(?![a-z])")
_MONTHS_OR_YEARS: Final = re.compile(rf"({_NUMBER})\s*(M|(?i:mos?|months?|y|yrs?|years?))(?![A-Za-z])")
_WHOLE: Final = r"\d+(?:_\d+)*(?:\.0)?|\d+(?:\.\d+)?e\+?\d\d?"
"""Helm writes large numbers with an exponent. 1.000 is left out, because it is a thousand in many places."""
_LENGTH_MAX: Final = 40
NUMBER_MAX: Final = 2**63 - 1
_SECONDS_MAX: Final = NUMBER_MAX // 10**6
_BYTES: Final = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}


@cache
def _defaults_of(kind: Any) -> dict[str, Any]:
    """msgspec evaluates all annotations for each call."""
    return {field.name: field.default for field in msgspec.structs.fields(kind)}


def with_fields(stored: S, **given: Any) -> S:
    """Return `stored` with these fields changed. None keeps a field, and OFF resets it to its default."""
    defaults = _defaults_of(type(stored))
    new = {name: defaults[name] if one == OFF else one for name, one in given.items() if one is not None}
    return msgspec.structs.replace(stored, **new)


def parse_duration(text: str) -> float:
    """Seconds, from a number or a duration as Go writes it: 500ms, 1.5h, 1h30m. Raises OptionsError."""
    seconds = _duration(text + "s" if re.fullmatch(_NUMBER, text.strip()) else text)
    if seconds is None:
        raise OptionsError(f"{text!r} is not a duration: use a form such as 5s, 2000ms or 1m30s")
    return float(seconds)


def parse_seconds(text: str) -> int:
    """90d, 2w or a Go duration, in whole seconds. It needs a unit. Raises OptionsError."""
    seconds = _duration(text)
    if seconds is None or seconds % 1:
        raise OptionsError(f"{text!r} is not a duration in whole seconds, such as 90d, 12h, 1h30m or 45s")
    return int(seconds)


def _duration(text: str) -> Fraction | None:
    """Raises OptionsError for months and years. M counts as minutes only after hours, as in 1H30M."""
    if len(text) > _LENGTH_MAX:
        return None
    if (found := _MONTHS_OR_YEARS.search(text)) and "h" not in text[: found.start()].lower():
        days = math.ceil(Fraction(found[1]) * (366 if found[2][0] in "yY" else 31))
        minutes = f" for months, or '{found[1]}m' for minutes" if found[2] == "M" else ""
        raise OptionsError(
            f"durations have no months or years: instead of {found[0]!r}, write '{days}d'{minutes}"
        )
    part = rf"({_NUMBER})\s*({'|'.join(_UNITS)})\s*"
    text = _UNIT_WORD.sub(lambda unit: unit[1][0], text.strip().lower())
    if not re.fullmatch(f"(?:{part})+", text):
        return None
    seconds = sum((Fraction(count) * _UNITS[unit] for count, unit in re.findall(part, text)), Fraction())
    return seconds if seconds <= _SECONDS_MAX else None


def parse_bytes(text: str) -> int:
    """500M, 1.5 GB, 8Gi, or a plain number; all units are powers of 1024. Raises OptionsError."""
    word = text.strip().lower()
    found = len(word) <= _LENGTH_MAX and re.fullmatch(rf"({_NUMBER})\s*([kmgt])i?b?", word)
    count = math.ceil(Fraction(found[1]) * _BYTES[found[2]]) if found else _whole(word.removesuffix("b"))
    if count is None or count > NUMBER_MAX:
        raise OptionsError(f"{text!r} is not a size: use a form such as 500M or 20G, or a number of bytes")
    return count


def parse_count(text: str) -> int:
    """1000000, 1_000_000 or 1e6. Raises OptionsError."""
    if (count := _whole(text)) is None:
        raise OptionsError(f"{text!r} is not a whole number, such as 1000000")
    return count


def _whole(text: str) -> int | None:
    if len(text) > _LENGTH_MAX or not re.fullmatch(_WHOLE, text.strip().lower()):
        return None
    number = Fraction(text)
    return None if number % 1 or number > NUMBER_MAX else int(number)


def show_seconds(seconds: int) -> str:
    """Format the value in the largest unit that divides it evenly."""
    unit = max((unit for unit, size in _SECONDS.items() if seconds % size == 0), key=_SECONDS.__getitem__)
    return f"{seconds // _SECONDS[unit]}{unit}"


def show_duration(seconds: float) -> str:
    """Format a duration so that `parse_duration` can read it."""
    if seconds % 1:
        return f"{seconds * 1000:f}".rstrip("0").rstrip(".") + "ms"
    return show_seconds(int(seconds)) if seconds else "0"


def show_size(count: float) -> str:
    """Format a byte count, rounded for display."""
    for unit in ("B", "KiB", "MiB"):
        if count < 1024:
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1024
    return f"{count:.1f} GiB"


def show_key(key: bytes) -> str:
    """Format a key for display, with control characters and invalid UTF-8 escaped."""
    return harmless(key.decode(errors="surrogateescape"))


def show_time(time_ms: int) -> str:
    """Format a timestamp in the local time zone."""
    return datetime.fromtimestamp(time_ms / 1000).astimezone().isoformat(" ", "milliseconds")


def show_bytes(count: int) -> str:
    """Format the value in the largest unit that divides it evenly."""
    unit = max((unit for unit, size in _BYTES.items() if count % size == 0), key=_BYTES.__getitem__)
    return f"{count // _BYTES[unit]}{unit.upper()}"
