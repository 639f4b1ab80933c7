"""Numbers, intervals and the values of variables as text."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from etcray_bench.experiments.experiment import shown
from etcray_bench.report.intervals import Contrast, Estimate
from etcray_bench.results.records import Value, Variables
from etcray_bench.tables import NO_INTERVAL

COUNTS: Final = frozenset(
    ("members", "gateways", "learners", "clients", "writers", "watchers", "keys", "changes", "megabytes")
)
"""Variables whose value reads as a count: `3 members`."""
TOO_WIDE: Final = "too wide"
TOO_FEW: Final = "too few requests"
SIMULATION: Final = "Simulated in virtual time. CPU time is not modelled."


def number(value: float) -> str:
    """About three significant digits; powers of ten only for extreme values."""
    size = abs(value)
    if size == 0:
        return "0"
    if not 1e-6 <= size < 1e12:
        return f"{value:.1e}"
    if size < 0.1:
        return f"{value:.{1 - int(f'{size:.1e}'.partition('e')[2])}f}"
    return f"{value:,.0f}" if size >= 99.95 else f"{value:.1f}" if size >= 9.995 else f"{value:.2f}"


def interval(estimate: Estimate) -> str:
    """The confidence interval as text, for a column that is headed `95 % CI`."""
    if estimate.is_too_wide:
        return TOO_WIDE
    return " to ".join(map(number, estimate.interval)) if estimate.interval else NO_INTERVAL


def with_interval(estimate: Estimate, unit: str = "") -> str:
    """`3.00 times (95 % CI 2.10 to 4.20)`."""
    about = f"95 % CI {interval(estimate)}" if estimate.interval else "one repetition, no interval"
    return f"{number(estimate.value)}{unit and ' '}{unit} ({about})"


def change_cells(contrast: Contrast) -> tuple[str, str]:
    """The ratio, or a difference that is marked as one, and its interval."""
    mark = "" if contrast.is_ratio else "difference "
    return mark + number(contrast.change.value), interval(contrast.change)


def setting(name: str, value: Value) -> str:
    """Format a setting, such as `3 members`, `etcd` or `transport=direct`."""
    if name in COUNTS and type(value) is int:
        return f"{shown(value)} {name[:-1] if value == 1 else name}"
    text = shown(value) if isinstance(value, bool) else str(value)
    text = text.removesuffix(".0") if isinstance(value, float) else text
    return text if name == "system" else f"{name}={text}"


def settings(variables: Variables) -> str:
    return listed([setting(name, value) for name, value in variables.items()])


def listed(parts: Sequence[str]) -> str:
    """Join the parts as in `a, b and c`."""
    return f"{', '.join(parts[:-1])} and {parts[-1]}" if len(parts) > 1 else "".join(parts)


def counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def labelled(text: str, *, is_simulated: bool) -> str:
    """A sentence or a title, which says so if it is about a simulation."""
    return f"Simulated: {text[:1].lower()}{text[1:]}".removesuffix(": ") if is_simulated else text


def sentence(text: str, context: Variables | None = None) -> str:
    """Capitalize the text and add a full stop. The settings in `context` go first."""
    text = f"with {settings(context)}, {text}" if context else text
    return f"{text[0].upper()}{text[1:]}."
