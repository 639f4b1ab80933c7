"""The variables of a simulation. Those that a sweep has too mean the same, and have the same limits."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from difflib import get_close_matches
from enum import StrEnum
from itertools import product
from math import inf, prod
from typing import Any, Final

from etcray.config import option_table
from etcray.config.options import timed
from etcray.errors import OptionsError
from etcray.protocol.spec import DEFAULT_TIMING, Timing, Transport
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments import variables as settings
from etcray_bench.experiments.checking import split_setting
from etcray_bench.experiments.progress import name_of
from etcray_bench.network.description import Network, Path
from etcray_bench.results.records import Value, Variables

MEMBERS_MAX: Final = 101
POINTS_MAX: Final = 1_000
SECONDS_MAX: Final = 3_600.0
WRITES_MAX: Final = 200_000
"""Of one seed. Each may be an entry, and every member keeps its whole log in memory."""


class Fault(StrEnum):
    NONE = "none"
    KILL = "kill"
    PAUSE = "pause"
    PARTITION = "partition"
    CHAOS = "chaos"
    """The seed draws the cluster and every step: see `schedule`."""


class Who(StrEnum):
    LEADER = "leader"
    FOLLOWER = "follower"


DEFAULTS: Final[Variables] = {
    "members": 3,
    "transport": Transport.RAY.value,
    "rtt_ms": 1.0,
    "jitter_ms": 0.0,
    "loss": 0.0,
    "sync_ms": 1.0,
    "election_timeout": DEFAULT_TIMING.election_ms,
    "heartbeat_interval": DEFAULT_TIMING.heartbeat_ms,
    "rate": 50.0,
    "fault": Fault.PAUSE.value,
    "who": Who.LEADER.value,
    "fault_seconds": 0.0,
    "notice_ms": 10.0,
}
_CHOICES: Final[Mapping[str, type[StrEnum]]] = {"fault": Fault, "who": Who}
_MOST: Final = {"sync_ms": 10_000.0, "rate": 100_000.0, "fault_seconds": SECONDS_MAX, "notice_ms": 60_000.0}
_FAULTS_OF: Final = {
    "who": (Fault.KILL, Fault.PAUSE, Fault.PARTITION),
    "fault_seconds": (Fault.KILL, Fault.PAUSE, Fault.PARTITION),
    "notice_ms": (Fault.KILL,),
}
"""The variables that only some faults use."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """One point. Times are in seconds."""

    members: int
    transport: Transport
    timing: Timing
    path: Path
    """Between any two members."""
    sync_seconds: float
    rate: float
    fault: Fault
    who: Who
    fault_seconds: float
    """Infinite if the fault lasts to the end."""
    notice_seconds: float
    """How long after a kill the other members are told of it."""
    seconds: float
    conditions: Variables
    """Every variable that applies, defaults included."""


def parse(texts: Iterable[str]) -> dict[str, tuple[Value, ...]]:
    """Parse settings such as `members=3,5`. Raises LaboratoryError."""
    chosen: dict[str, tuple[Value, ...]] = {}
    for text in texts:
        name, words = split_setting(text)
        name = name.replace("-", "_")
        if name not in DEFAULTS:
            near = get_close_matches(name, DEFAULTS, 1, cutoff=0.7)
            advice = f"did you mean {near[0]}?" if near else f"it has {', '.join(DEFAULTS)}"
            raise LaboratoryError(f"simulate has no variable {name!r}: {advice}")
        if name in chosen:
            raise LaboratoryError(f"{name} is given twice: separate its values by commas")
        chosen[name] = tuple(dict.fromkeys(_value(name, word) for word in words))
    return chosen


def _value(name: str, word: str) -> Value:
    if name in _CHOICES:
        if word not in list(_CHOICES[name]):
            raise LaboratoryError(f"{name} cannot be {word!r}: choose from {', '.join(_CHOICES[name])}")
        return word
    if name not in _MOST:
        return settings.parse(name, word)
    with suppress(ValueError):
        if 0 <= float(word) <= _MOST[name]:
            return float(word)
    raise LaboratoryError(f"{name} cannot be {word!r}: expected a number from 0 to {_MOST[name]:,g}")


def points_of(chosen: Mapping[str, tuple[Value, ...]]) -> list[dict[str, Value]]:
    """All combinations. Raises LaboratoryError if there are too many, or a variable would have no effect."""
    faults = chosen.get("fault", (DEFAULTS["fault"],))
    for name in chosen:
        if name != "fault" and Fault.CHAOS in faults:
            raise LaboratoryError(f"fault=chaos draws its own cluster from the seed: leave out {name}")
        if name in _FAULTS_OF and not any(fault in _FAULTS_OF[name] for fault in faults):
            raise LaboratoryError(f"{name} needs fault={' or '.join(_FAULTS_OF[name])}")
    if (count := prod(map(len, chosen.values()))) > POINTS_MAX:
        raise LaboratoryError(f"these values make {count:,} points; the limit is {POINTS_MAX:,}")
    return [dict(zip(chosen, values, strict=True)) for values in product(*chosen.values())]


def scenario_of(point: Variables, seconds: float) -> Scenario:
    """Raises LaboratoryError."""
    try:
        return _scenario_of(point, seconds)
    except (LaboratoryError, OptionsError) as error:
        raise LaboratoryError(f"{name_of(point) or 'simulate'}: {error}") from error


def _scenario_of(point: Variables, seconds: float) -> Scenario:
    given: dict[str, Any] = {**DEFAULTS, **point}
    members, fault, who = given["members"], Fault(given["fault"]), Who(given["who"])
    if not 1 <= members <= MEMBERS_MAX:
        raise LaboratoryError(f"members must be from 1 to {MEMBERS_MAX}")
    if not 0 < seconds <= SECONDS_MAX:
        raise LaboratoryError(f"--seconds must be above 0 and at most {SECONDS_MAX:,g}, not {seconds}")
    if given["rate"] * seconds > WRITES_MAX:
        raise LaboratoryError(f"a seed has at most {WRITES_MAX:,} writes: lower the rate or --seconds")
    if members == 1 and who is Who.FOLLOWER:
        raise LaboratoryError("a single member has no follower")
    timers = {name: point[name] for name in ("election_timeout", "heartbeat_interval") if name in point}
    timing = timed(option_table.options_from(timers), DEFAULT_TIMING)
    network = Network(rtt_ms=given["rtt_ms"], jitter_ms=given["jitter_ms"], loss=given["loss"])
    given["election_timeout"] = timing.election_ms
    applying = {name: value for name, value in given.items() if fault in _FAULTS_OF.get(name, (fault,))}
    return Scenario(
        members=members,
        transport=Transport(given["transport"]),
        timing=timing,
        path=network.path(*network.sites[:2]),
        sync_seconds=given["sync_ms"] / 1e3,
        rate=given["rate"],
        fault=fault,
        who=who,
        fault_seconds=given["fault_seconds"] or inf,
        notice_seconds=given["notice_ms"] / 1e3,
        seconds=seconds,
        conditions={"fault": fault.value} if fault is Fault.CHAOS else applying,
    )
