"""What became of a load's operations, and whether an open loop kept up with its rate."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

SHORTFALL_SHARE_MIN: Final = 0.05
SHORTFALL_MIN: Final = 10
"""A load is saturated if its answers fall short of what was offered by this share, and by this number."""
GENERATOR_CPU_SHARE_MAX: Final = 0.85
"""The share of one core at which a generator process is the bottleneck."""
GENERATOR_DELAY_SHARE_MAX: Final = 0.125
"""So is one that lacks a core, and is late by this share of the service time. It then sends half a turn of
its event loop late, and reads the answers up to three turns later."""

CLUSTER: Final = "cluster"
GENERATOR: Final = "generator"
CLIENTS: Final = "clients"
LIMITS: Final = {
    CLUSTER: "the cluster was the limit",
    GENERATOR: "the load generator was the limit",
    CLIENTS: "the generator's number of clients was the limit",
}
ADVICE: Final = {
    CLUSTER: "Latency at such a rate grows with the measured time",
    GENERATOR: "Raise `processes`, compile the generator, or give it cores of its own",
    CLIENTS: "Leave `clients` out, so that every request is sent on time",
}
PREFIX: Final = "load."
"""A sample's figures with this prefix hold its `Flow` and its limit."""


class Flow(msgspec.Struct, frozen=True, kw_only=True):
    """Operations within the measured time. Some of the answered and failed ones were sent before it."""

    offered: int = 0
    """They became due. A closed loop offers what it sends."""
    sent: int = 0
    answered: int = 0
    failed: int = 0
    pending: int = 0
    """They were in flight at the end."""

    def falls_short(self, count: int) -> bool:
        return self.offered - count > max(SHORTFALL_MIN, SHORTFALL_SHARE_MIN * self.offered)


def limit_of(flow: Flow, *, has_few_clients: bool, cpu_share: float, delay_share: float) -> str:
    """The key of `LIMITS` that kept an open loop from its rate. It is empty if the loop kept up."""
    if not flow.falls_short(flow.answered):
        return ""
    if has_few_clients and flow.falls_short(flow.sent):
        return CLIENTS
    if flow.falls_short(flow.answered + flow.failed) and delay_share >= GENERATOR_DELAY_SHARE_MAX:
        return GENERATOR
    return GENERATOR if cpu_share >= GENERATOR_CPU_SHARE_MAX else CLUSTER


def as_figures(flow: Flow, limit: str) -> dict[str, float]:
    limits = {f"limited_by_{name}": name == limit for name in LIMITS}
    found = msgspec.structs.asdict(flow) | {"saturated": bool(limit)} | limits
    return {PREFIX + name: float(value) for name, value in found.items()}


def limit_in(figures: Mapping[str, float]) -> str:
    return next((name for name in LIMITS if figures.get(f"{PREFIX}limited_by_{name}")), "")
