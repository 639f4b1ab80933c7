"""Parses and checks `--tune`, `--durability` and `--gateways-in`, which set a cluster's `Tuning`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from etcray.errors import OptionsError
from etcray.protocol.tuning import KNOBS, Durability, Tuning
from etcray.support.quantities import parse_count, with_fields

GATEWAY_PLACES: Final = ("actors", "members")
"""The values that `--gateways-in` accepts. All of them behave like the first."""
GONE: Final = {
    "connections_lent": "gateways serve all their clients themselves",
    "starved_leader_percent": "a leader that is short of CPU keeps leading",
}
"""Tuning parameters that are still accepted, but have no effect, with the reason."""
EFFECTIVE: Final = tuple(name for name in KNOBS if name not in GONE)


def tuned(stored: Tuning, durability: str | None, numbers: Mapping[str, int]) -> Tuning:
    """`stored` with the given values; None and omitted names keep the stored value. Raises OptionsError."""
    chosen = {name: value for name, value in numbers.items() if name not in GONE}
    for name in chosen:
        if name not in KNOBS:
            raise OptionsError(f"--tune {name}: unknown tuning parameter. Choose from {', '.join(EFFECTIVE)}")
    if durability not in (None, *Durability):
        raise OptionsError(f"--durability must be {' or '.join(Durability)}, not {durability!r}")
    try:
        return with_fields(stored, durability=durability and Durability(durability), **chosen)
    except ValueError as error:
        raise OptionsError(f"--tune {error}") from error


def unused_choices(gateways_in: str | None, numbers: Iterable[str]) -> list[str]:
    """A warning for each given option that no longer has an effect. Raises OptionsError for an
    invalid one."""
    if gateways_in not in (None, *GATEWAY_PLACES):
        raise OptionsError(f"--gateways-in must be {' or '.join(GATEWAY_PLACES)}, not {gateways_in!r}")
    told = []
    if gateways_in not in (None, GATEWAY_PLACES[0]):
        told.append(f"--gateways-in {gateways_in} has no effect: gateways run in their own processes")
    told += [f"--tune {name} has no effect: {GONE[name]}" for name in numbers if name in GONE]
    return told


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
