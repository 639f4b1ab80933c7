"""Confidence intervals of a measure's repetitions, and of the ratio of two measures.

Noise in rates and latencies is multiplicative, so intervals are Student's t on the logarithms, around the
geometric mean. The margin of a ratio is the root of the sum of the two squared margins (Banerjee's interval).
It covers at least 95 % whatever the two variances and counts are, which Welch's does not with few
repetitions. Values that are not all positive have no logarithm: they get an arithmetic mean and a difference.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean, stdev
from typing import Final

LEAST_CHANGE: Final = 0.03
"""A smaller change is never called clear: conditions drift by that much between runs."""
WIDEST: Final = 100.0
EXPONENT_MAX: Final = 700.0
"""`math.exp` overflows a little above this."""

HIGHER: Final = "higher"
LOWER: Final = "lower"
UNCLEAR: Final = "no clear difference"
UNKNOWN: Final = "one repetition"

_T: Final = {
    **dict(enumerate((12.707, 4.303, 3.183, 2.777, 2.571, 2.447, 2.365, 2.307, 2.263, 2.229), start=1)),
    12: 2.179,
    14: 2.145,
    16: 2.120,
    19: 2.094,
    24: 2.064,
    29: 2.046,
    49: 2.010,
    99: 1.985,
}
"""The 97.5 % quantile of Student's t by degrees of freedom, rounded up."""


@dataclass(frozen=True, slots=True)
class Mean:
    """An arithmetic mean, and half the width of its 95 % interval."""

    value: float
    margin: float | None
    """None for a single value."""

    @classmethod
    def of(cls, values: Sequence[float]) -> Mean:
        if len(values) < 2:
            return cls(values[0], None)
        t = _T[max(degrees for degrees in _T if degrees < len(values))]
        return cls(fmean(values), t * stdev(values) / math.sqrt(len(values)))

    @classmethod
    def of_logarithms(cls, values: Sequence[float]) -> Mean | None:
        """None unless all values are positive."""
        return cls.of([math.log(value) for value in values]) if min(values) > 0 else None

    def minus(self, other: Mean) -> Mean:
        if self.margin is None or other.margin is None:
            return Mean(self.value - other.value, None)
        return Mean(self.value - other.value, math.hypot(self.margin, other.margin))


@dataclass(frozen=True, slots=True)
class Estimate:
    value: float
    interval: tuple[float, float] | None
    """The 95 % confidence interval; None from a single repetition."""
    is_too_wide: bool = False
    """Whether the interval's ends differ by a factor above `WIDEST`, which makes it useless."""


def estimate(values: Sequence[float]) -> Estimate:
    """The geometric mean, or the arithmetic one if a value is not positive."""
    logarithms = Mean.of_logarithms(values)
    return _linear(Mean.of(values)) if logarithms is None else _exponential(logarithms)


@dataclass(frozen=True, slots=True)
class Contrast:
    """One measure under two conditions."""

    before: float
    after: float
    change: Estimate
    is_ratio: bool
    """`change` is after / before; otherwise it is after - before."""

    @property
    def verdict(self) -> str:
        if self.change.interval is None:
            return UNKNOWN
        low, high = self.change.interval
        is_small = abs(self.after - self.before) < LEAST_CHANGE * abs(self.before)
        if is_small or low <= (1 if self.is_ratio else 0) <= high:
            return UNCLEAR
        return HIGHER if self.after > self.before else LOWER

    @property
    def is_clear(self) -> bool:
        return self.verdict in (HIGHER, LOWER)


def contrast(before: Sequence[float], after: Sequence[float]) -> Contrast:
    first, second = Mean.of_logarithms(before), Mean.of_logarithms(after)
    if first is not None and second is not None:
        return Contrast(_exp(first.value), _exp(second.value), _exponential(second.minus(first)), True)
    first, second = Mean.of(before), Mean.of(after)
    return Contrast(first.value, second.value, _linear(second.minus(first)), False)


def _linear(mean: Mean) -> Estimate:
    interval = None if mean.margin is None else (mean.value - mean.margin, mean.value + mean.margin)
    return Estimate(mean.value, interval)


def _exponential(mean: Mean) -> Estimate:
    interval = _linear(mean).interval
    is_too_wide = 2 * (mean.margin or 0.0) > math.log(WIDEST)
    return Estimate(_exp(mean.value), interval and (_exp(interval[0]), _exp(interval[1])), is_too_wide)


def _exp(exponent: float) -> float:
    return math.exp(min(exponent, EXPONENT_MAX))
