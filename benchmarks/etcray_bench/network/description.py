"""What a network is: sites, what is at each, the connections between them, and a schedule of partitions."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import combinations
from math import inf
from typing import Final, NamedTuple

import msgspec

from etcray_bench.errors import LaboratoryError
from etcray_bench.results.records import Event, Variables

Matrix = float | dict[str, dict[str, float]]
"""One value between all different sites, or values by pair: `{"us": {"eu": 80}}`. A pair counts in both
directions; a site paired with itself describes the connections within it."""

SITES_MAX: Final = 64
RTT_MS_MAX: Final = 10_000.0
LOSS_MAX: Final = 0.9

_RANGES: Final = {
    "rtt_ms": RTT_MS_MAX,
    "jitter_ms": RTT_MS_MAX,
    "loss": LOSS_MAX,
    "mbit_per_second": 1_000_000.0,
}

VARIABLES: Final[Mapping[str, type]] = {"sites": int, **dict.fromkeys(_RANGES, float)}
"""The sweep variables that `network_of` reads."""


class Path(NamedTuple):
    """One direction between two sites. Times are in seconds."""

    delay: float = 0.0
    jitter: float = 0.0
    loss: float = 0.0
    bytes_per_second: float = inf


PERFECT: Final = Path()


class Partition(msgspec.Struct, frozen=True):
    """These sites cannot reach the others, from `at` seconds into the measurement and for `seconds`."""

    sites: str | tuple[str, ...]
    at: float
    seconds: float

    def __post_init__(self) -> None:
        if not (0 <= self.at < inf and 0 < self.seconds < inf):
            raise LaboratoryError(f"a partition needs at >= 0 and seconds > 0, not {self.at}, {self.seconds}")

    @property
    def inside(self) -> tuple[str, ...]:
        return (self.sites,) if isinstance(self.sites, str) else tuple(self.sites)


class Network(msgspec.Struct, frozen=True, kw_only=True):
    """An emulated network. Raises LaboratoryError for invalid values."""

    sites: tuple[str, ...] = ("site1", "site2", "site3")
    rtt_ms: Matrix = 0.0
    """Round-trip time; each direction takes half."""
    jitter_ms: Matrix = 0.0
    """The delay of each message varies uniformly by up to this much, up or down."""
    loss: Matrix = 0.0
    """The share of messages that have to be retransmitted."""
    mbit_per_second: Matrix = 0.0
    """For each pair of actors, in each direction. 0: unlimited."""
    members: tuple[str, ...] = ()
    """The site of each member, repeated if there are more members. Empty: `sites`."""
    gateways: tuple[str, ...] = ()
    """The same for gateways, and so for their clients. The history is at the first site."""
    leader: str = ""
    """The site to which the leadership is moved before a load. Empty: that of the first member."""
    partitions: tuple[Partition, ...] = ()

    def __post_init__(self) -> None:
        for name in ("sites", "members", "gateways"):
            given = getattr(self, name)
            if isinstance(given, str) or not all(isinstance(site, str) for site in given):
                raise LaboratoryError(f"{name} must be a list of site names, not {given!r}")
        if not 1 <= len(set(self.sites)) == len(self.sites) <= SITES_MAX:
            raise LaboratoryError(f"a network needs 1 to {SITES_MAX} sites with different names")
        named = [*self.members, *self.gateways, *([self.leader] if self.leader else [])]
        for partition in self.partitions:
            named += partition.inside
            if not partition.inside or set(self.sites) <= set(partition.inside):
                raise LaboratoryError("a partition must have sites on both sides")
        for name in _RANGES:
            named += self._checked(name)
        if unknown := [site for site in named if site not in self.sites]:
            raise LaboratoryError(f"there is no site {unknown[0]!r}; there are {', '.join(self.sites)}")
        if isinstance(self.rtt_ms, dict):
            for one, other in combinations(self.sites, 2):
                if _listed(self.rtt_ms, one, other) is None:
                    raise LaboratoryError(f"rtt_ms has no value between {one} and {other}")

    def _checked(self, name: str) -> list[str]:
        """The sites that this matrix names."""
        matrix, most = getattr(self, name), _RANGES[name]
        if not isinstance(matrix, dict):
            pairs = {("", ""): matrix}
        elif all(isinstance(row, dict) for row in matrix.values()):
            pairs = {(one, other): value for one, row in matrix.items() for other, value in row.items()}
        else:
            raise LaboratoryError(f'{name} must be a number, or a matrix such as {{"us": {{"eu": 80}}}}')
        for (one, other), value in pairs.items():
            if not isinstance(value, int | float) or not 0 <= value <= most:
                raise LaboratoryError(f"{name} must be from 0 to {most:,g}, not {value!r}")
            if pairs.get((other, one), value) != value:
                raise LaboratoryError(f"{name} has two different values between {one} and {other}")
        return [site for pair in pairs for site in pair] if isinstance(matrix, dict) else []

    def path(self, one: str, other: str) -> Path:
        rtt, jitter, loss, mbit = (_between(getattr(self, name), one, other) for name in _RANGES)
        return Path(rtt / 2e3, jitter / 1e3, loss, mbit * 1e6 / 8 or inf)

    def is_cut(self, one: str, other: str, seconds: float) -> bool:
        """Whether a partition separates the two sites, `seconds` into the schedule."""
        return any(
            cut.at <= seconds < cut.at + cut.seconds and (one in cut.inside) != (other in cut.inside)
            for cut in self.partitions
        )

    def site_of_member(self, number: int) -> str:
        """The site of a member. Members and gateways are counted from 0."""
        sites = self.members or self.sites
        return sites[number % len(sites)]

    def site_of_gateway(self, number: int) -> str:
        sites = self.gateways or self.sites
        return sites[number % len(sites)]

    def leader_site(self, voters: int) -> str:
        """The leader's site. Raises LaboratoryError if none of the first `voters` members is there."""
        site = self.leader or self.site_of_member(0)
        if site not in map(self.site_of_member, range(voters)):
            raise LaboratoryError(f"the leader cannot be at {site}: no voting member is there")
        return site

    def events(self, sites: Mapping[str, str] | None = None) -> tuple[Event, ...]:
        """The schedule, for a timeline. `sites` has each member's site, by its name."""
        events = []
        for cut in self.partitions:
            detail = ", ".join(cut.inside)
            members = tuple(name for name, site in (sites or {}).items() if site in cut.inside)
            for at, name in ((cut.at, "partition"), (cut.at + cut.seconds, "healed")):
                events.append(Event(at_seconds=at, name=name, detail=detail, members=members))
        return tuple(sorted(events, key=lambda event: event.at_seconds))

    def encode(self) -> str:
        return msgspec.json.encode(self).decode()

    @classmethod
    def decode(cls, text: str) -> Network:
        return msgspec.json.decode(text, type=cls)


def _listed(matrix: dict[str, dict[str, float]], one: str, other: str) -> float | None:
    return matrix.get(one, {}).get(other, matrix.get(other, {}).get(one))


def _between(matrix: Matrix, one: str, other: str) -> float:
    if isinstance(matrix, dict):
        return _listed(matrix, one, other) or 0.0
    return 0.0 if one == other else matrix


def network_of(variables: Variables) -> Network | None:
    """The network that these variables describe; None if none is a network variable. Raises
    LaboratoryError."""
    if not VARIABLES.keys() & variables.keys():
        return None
    count = int(variables.get("sites", 3))
    if not 2 <= count <= SITES_MAX:
        raise LaboratoryError(f"sites must be from 2 to {SITES_MAX}, not {count}")
    rtt, jitter, loss, mbit = (float(variables.get(name, 0.0)) for name in _RANGES)
    sites = tuple(f"site{number + 1}" for number in range(count))
    return Network(sites=sites, rtt_ms=rtt, jitter_ms=jitter, loss=loss, mbit_per_second=mbit)
