"""From measured loads to costs.

CPU and sync times are linear in counted work, and are fitted by least squares with no negative coefficient.
Network time, overlap and crowding cannot be counted: they are the values at which the simulation best
reproduces the measured throughput.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from math import isclose, log
from operator import mul
from statistics import median
from typing import Final

import msgspec

from etcray_bench.errors import LaboratoryError
from etcray_bench.prediction.configuration import Configuration
from etcray_bench.prediction.costs import CROWDING_MAX, Cost, Costs
from etcray_bench.prediction.simulation import simulate

VARIED: Final = ("members", "gateways", "clients", "value_bytes", "read_ratio")
POINTS_MIN: Final = 8

_WRITES: Final = ("batch", "request", "byte")
_READS: Final = ("read_batch", "read", "read_byte")
_TERMS: Final = {
    "generator": ("second", "call", *_WRITES, *_READS),
    "gateway": ("second", "call", *_WRITES, *_READS),
    "leader": ("second", "call", *_WRITES, *_READS),
    "follower": ("second", "call", *_WRITES, "read_batch"),
    "tables": ("second", "request", "byte"),
    "history": ("second", "request", "byte"),
    "ray": ("second",),
}
_IN_BURSTS: Final = ("tables", "history")
"""Roles that work in bursts. A short load may see one or none, so only absolute errors average out."""

_Point = tuple[float, ...]
_SWEEPS_MAX: Final = 20_000
_ROUNDS: Final = 20
_SEARCHED: Final = {"network_seconds": (100e-6, 0.01), "overlap": (0.2, 0.8), "crowding": (0.4, CROWDING_MAX)}
"""The first step size and the largest value of each parameter that the search fits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """One configuration, with totals over its repetitions."""

    configuration: Configuration
    seconds: float
    requests: float
    counts: Mapping[str, float]
    """The counts of `systems.slowed.Control.counts`, and the CPU seconds of `generator` and `ray`."""
    is_closed_loop: bool = True

    def work(self, role: str) -> tuple[dict[str, float], float]:
        """The units of work of all processes of this role, and their CPU seconds."""
        chosen = self.configuration

        def count(name: str) -> float:
            return self.counts.get(name, 0.0)

        writes, reads = count("gateway_writes"), count("gateway_reads")
        batches = count("gateway_write_batches") + count("gateway_read_batches")
        copies = {"follower": chosen.members - 1, "tables": chosen.members}.get(role, 1)
        read_calls = {"gateway": chosen.read_calls / 2, "follower": chosen.read_calls - 1}.get(role, 1)
        units = {
            "second": self.seconds * (chosen.gateways if role == "gateway" else copies),
            "call": min(writes + reads, batches * chosen.open_connections / chosen.gateways),
            "batch": count("gateway_write_batches") * copies,
            "request": writes * copies,
            "byte": writes * chosen.request_bytes * copies,
            "read_batch": count("gateway_read_batches") * read_calls,
            "read": reads,
            "read_byte": reads * chosen.request_bytes,
        }
        if role in ("leader", "follower"):
            units["call"] = count("leader_envelopes")
        if role == "tables":
            return units, count("leader_tables_cpu_seconds") + count("follower_tables_cpu_seconds")
        return units, count(f"{role}_cpu_seconds") - count(f"{role}_tables_cpu_seconds")


def fit(observations: Sequence[Observation]) -> Costs:
    """Fit the costs of one transport. Raises LaboratoryError."""
    if len(observations) < POINTS_MIN:
        raise LaboratoryError(f"a fit needs {POINTS_MIN} measured points, and there are {len(observations)}")
    loads = [one for one in observations if one.is_closed_loop]
    sync_seconds, sync_seconds_per_byte = _sync(loads)
    values = {name: [getattr(one.configuration, name) for one in loads] for name in VARIED}
    counted = Costs(
        roles={role: _cost(role, observations) for role in _TERMS},
        sync_seconds=sync_seconds,
        sync_seconds_per_byte=sync_seconds_per_byte,
        ranges={name: (min(found), max(found)) for name, found in values.items()},
    )

    def at(point: _Point) -> Costs:
        return msgspec.structs.replace(counted, **dict(zip(_SEARCHED, point, strict=True)))

    @cache
    def ratios(point: _Point) -> list[float]:
        rates = [simulate(one.configuration, at(point), _ROUNDS).requests_per_second for one in loads]
        return [rate * one.seconds / one.requests for rate, one in zip(rates, loads, strict=True)]

    best = _descend(lambda point: sum(log(ratio) ** 2 for ratio in ratios(point)))
    return msgspec.structs.replace(at(best), error=_rounded(median(abs(one - 1) for one in ratios(best))))


def _descend(error: Callable[[_Point], float]) -> _Point:
    """Minimize `error` by coordinate descent from zero, with three step sizes."""
    best: _Point = (0.0,) * len(_SEARCHED)
    for scale in (1.0, 0.5, 0.25):
        before = None
        while best != before:
            before = best
            for axis, (step, most) in enumerate(_SEARCHED.values()):
                values = [_rounded(round(best[axis] + sign * scale * step, 9)) for sign in (1, -1)]
                nearby = [(*best[:axis], one, *best[axis + 1 :]) for one in values if 0 <= one <= most]
                best = next((point for point in nearby if error(point) < error(best)), best)
    return best


def _cost(role: str, observations: Sequence[Observation]) -> Cost:
    terms = _TERMS[role]
    measured = [
        (units, seconds) for units, seconds in (one.work(role) for one in observations) if seconds > 0
    ]
    rows = [[units[term] for term in terms] for units, _ in measured]
    weights = [1 / (units["second"] if role in _IN_BURSTS else seconds) for units, seconds in measured]
    found = least_squares(rows, [seconds for _, seconds in measured], weights) if rows else [0.0] * len(terms)
    return Cost(**dict(zip(terms, found, strict=True)))


def _sync(observations: Sequence[Observation]) -> list[float]:
    rows, totals = [], []
    for one in observations:
        if one.counts.get("gateway_writes") and one.counts.get("leader_syncs"):
            size = one.counts["gateway_writes"] * one.configuration.request_bytes
            size *= one.configuration.members if one.configuration.machines == "shared" else 1
            rows.append([one.counts["leader_syncs"], size])
            totals.append(one.counts["leader_sync_seconds"])
    if not rows:
        raise LaboratoryError("a fit needs points with writes")
    return least_squares(rows, totals, [1 / total for total in totals])


def least_squares(
    rows: Sequence[Sequence[float]], targets: Sequence[float], weights: Sequence[float]
) -> list[float]:
    """Weighted non-negative least squares, by coordinate descent on the normal equations."""
    columns = [list(map(mul, column, weights)) for column in (*zip(*rows, strict=True), targets)]
    products = [[sum(map(mul, one, other)) for other in columns] for one in columns[:-1]]
    found = [0.0] * len(products)
    for _ in range(_SWEEPS_MAX):
        before = list(found)
        for at, row in enumerate(products):
            if row[at]:
                found[at] = max(0.0, found[at] + (row[-1] - sum(map(mul, row, found))) / row[at])
        if all(isclose(old, new, rel_tol=1e-8) for old, new in zip(before, found, strict=True)):
            break
    return [_rounded(coefficient) for coefficient in found]


def _rounded(number: float) -> float:
    return float(f"{number:.3g}")
