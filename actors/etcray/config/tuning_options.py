"""Parses and checks `--tune` and `--durability`, which set a cluster's `Tuning`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from etcray.errors import OptionsError
from etcray.protocol.tuning import KNOBS, Durability, Tuning
from etcray.support.quantities import parse_count, with_fields


def tuned(stored: Tuning, durability: str | None, numbers: Mapping[str, int]) -> Tuning:
    """`stored` with the given values; None and omitted names keep the stored value. Raises OptionsError."""
    for name in numbers:
        if name not in KNOBS:
            raise OptionsError(f"--tune {name}: unknown tuning parameter. Choose from {', '.join(KNOBS)}")
    if durability not in (None, *Durability):
        raise OptionsError(f"--durability must be {' or '.join(Durability)}, not {durability!r}")
    try:
        return with_fields(stored, durability=durability and Durability(durability), **numbers)
    except ValueError as error:
        raise OptionsError(f"--tune {error}") from error


def parse_numbers(texts: Iterable[str]) -> dict[str, int]:
    """Parse NAME=VALUE texts. Raises OptionsError for another form; `tuned` checks the names and ranges."""
    numbers: dict[str, int] = {}
    for text in texts:
        name, equals, value = map(str.strip, text.partition("="))
        if not equals or not value.isdecimal():
            raise OptionsError(f"--tune must be NAME=VALUE with a whole number, not {text!r}")
        if name in numbers:
            raise OptionsError(f"--tune {name} is given twice")
        numbers[name] = parse_count(value)
    return numbers
