"""The bound of `rate`, as a check of the times of calls."""

import math


def excess(times, rate, slack):
    """The most calls by which any period of T seconds exceeds `rate * (T + slack) + 1`."""
    worst, lowest = -math.inf, math.inf
    for number, time in enumerate(sorted(times)):
        lowest = min(lowest, number - rate * time)
        worst = max(worst, number - rate * time - lowest - rate * slack)
    return worst
