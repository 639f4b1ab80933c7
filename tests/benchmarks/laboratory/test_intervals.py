"""Confidence intervals hold what they promise, on seeded data whose true values are known."""

from __future__ import annotations

import math
import random

import pytest

from etcray_bench.report.intervals import HIGHER, UNCLEAR, UNKNOWN, Mean, contrast, estimate
from etcray_bench.report.wording import number

TRIALS = 1_000
SLACK = 0.02
"""Three standard errors of a share of 95 % in so many trials."""
NOISES = {
    "log-normal": lambda rng, size: math.exp(rng.gauss(0, size)),
    "uniform": lambda rng, size: 1 + rng.uniform(-size, size),
    "stalls": lambda rng, size: math.exp(rng.gauss(0, 0.05)) * (1 - size if rng.random() < 0.2 else 1),
}


def share(holds) -> float:
    rng = random.Random(39)
    return sum(holds(rng) for _ in range(TRIALS)) / TRIALS


def draw(rng, centre, count, size, noise="log-normal"):
    return [centre * NOISES[noise](rng, size) for _ in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("count", [2, 3, 5, 15])
def test_the_interval_of_a_mean_covers_95_percent(count) -> None:
    def covers(rng):
        low, high = estimate(draw(rng, 500, count, 0.3)).interval
        return low <= 500 <= high

    assert share(covers) == pytest.approx(0.95, abs=SLACK)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("counts", "sizes", "noise"),
    [
        ((2, 2), (0.3, 0.3), "log-normal"),
        ((3, 3), (0.3, 0.3), "log-normal"),
        ((5, 5), (0.5, 0.02), "log-normal"),
        ((2, 10), (0.5, 0.2), "log-normal"),  # where Welch's interval covers too little
        ((5, 5), (0.5, 0.5), "uniform"),
        ((5, 5), (0.7, 0.7), "stalls"),
    ],
)
def test_the_interval_of_a_ratio_covers_at_least_95_percent(counts, sizes, noise) -> None:
    def covers(rng):
        before, after = (draw(rng, *one, noise) for one in zip((1000, 420), counts, sizes, strict=True))
        low, high = contrast(before, after).change.interval
        return low <= 0.42 <= high

    assert share(covers) >= 0.95 - SLACK


def test_the_interval_of_a_difference_covers_at_least_95_percent() -> None:
    def covers(rng):
        found = contrast([rng.gauss(-9, 1) for _ in range(4)], [rng.gauss(2, 3) for _ in range(4)])
        return not found.is_ratio and found.change.interval[0] <= 11 <= found.change.interval[1]

    assert share(covers) >= 0.95 - SLACK


@pytest.mark.slow
def test_noise_is_rarely_called_a_difference_and_a_real_one_is_usually_found() -> None:
    def verdict(rng, ratio):
        return contrast(draw(rng, 1000, 5, 0.05), draw(rng, 1000 * ratio, 5, 0.05)).verdict

    assert share(lambda rng: verdict(rng, 1.0) != UNCLEAR) <= 0.05
    assert share(lambda rng: verdict(rng, 1.15) == HIGHER) >= 0.9


@pytest.mark.parametrize("count", [*range(2, 32), 50, 51, 100, 1000])
def test_the_t_table_agrees_with_the_density(count) -> None:
    values, degrees = [1.0] + [0.0] * (count - 1), count - 1
    t = Mean.of(values).margin * count  # the standard error of these values is 1 / count
    scale = math.exp(math.lgamma(count / 2) - math.lgamma(degrees / 2)) / math.sqrt(degrees * math.pi)
    heights = ((1 + ((step + 0.5) * t / 500) ** 2 / degrees) ** (-count / 2) for step in range(500))
    assert 0.9499 <= 2 * scale * sum(heights) * t / 500 <= 0.956


def test_one_repetition_has_no_interval_and_two_a_wide_one() -> None:
    assert estimate([5.0]).interval is None
    assert contrast([100.0], [900.0, 901.0]).verdict == UNKNOWN
    low, high = contrast([100.0, 110.0], [150.0, 165.0]).change.interval
    assert low < 0.7 < 3.5 < high


def test_extreme_values_do_not_overflow() -> None:
    assert contrast([1e-200, 1e200], [1.0, 2.0]).verdict == UNCLEAR
    shown = [number(value) for value in (0, 0.00412, 0.0999, 0.5, 9.999, 12.34, -1234.6, 3e15)]
    assert shown == ["0", "0.0041", "0.10", "0.50", "10.0", "12.3", "-1,235", "3.0e+15"]
