"""What is written to a results file and read from it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

import msgspec

from etcray.support.older_pickles import loads_older_pickles

Value = int | float | str | bool
"""The value of a variable."""

Variables = Mapping[str, Value]


def canonical(variables: Variables) -> str:
    """Encode the variables as JSON with sorted keys, so that the text identifies a point."""
    return msgspec.json.encode(variables, order="sorted").decode()


@dataclass(frozen=True, slots=True, kw_only=True)
class RoleUse:
    """What the processes of one role used within the measured time."""

    processes: int
    cpu_seconds: float
    resident_bytes: int
    """Resident memory at the end of that time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Slice:
    """A short interval within a sample."""

    at_seconds: float
    """The start of the slice, counted from the start of the measurement."""
    slice_seconds: float
    requests: int
    failures: int = 0
    latency_ms_max: float | None = None


PAUSE: Final = "pause_ms"
AT_LEAST: Final = "_lower_bound"
"""A pause that did not end has this after its figure's name, so that no mean of that figure includes it."""
PAUSE_START: Final = "pause_start_seconds"
"""When the longest pause began. This figure only places it on a timeline, and is no measure."""
PROBE_INTERVAL: Final = "probe_interval_ms"
"""The name of a condition. Where a sample with a PAUSE lacks it, the load's own clients measured it."""
CODE: Final = "code"
"""The key in `Environment.versions` of a digest of etcray's files. Older results have none."""

PLACES: Final = "places"
"""The name of an event whose detail says what runs on which of several nodes."""
UNTIMED: Final = ", at an unknown time before this"
"""Ends the detail of an election that was noticed only after the measurement."""
ELECTION: Final = "election"
HEALED: Final = "healed"
"""The end of a fault. Events of any other name are faults."""


REQUESTS_MIN: Final = {"p50": 2, "p90": 10, "p99": 100, "p999": 1_000}
"""With fewer requests, none is slower than the percentile, which is then only the maximum."""

SIMULATED: Final = "simulated"
"""The `system` of a sample that was simulated."""
VIOLATION: Final = "violation"
"""The name of the event that ends a seed which broke a rule of Raft. Its detail is the rule."""

MESSAGES_PER_REQUEST: Final = "raft_messages_per_request"
RAY_CALLS_PER_REQUEST: Final = "ray_calls_per_request"
BYTES_PER_REQUEST: Final = "bytes_per_request"
SYNCS_PER_REQUEST: Final = "syncs_per_request"
COSTS: Final = (MESSAGES_PER_REQUEST, RAY_CALLS_PER_REQUEST, BYTES_PER_REQUEST, SYNCS_PER_REQUEST)
"""These are names of figures."""


@loads_older_pickles()
@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """Something that happened during a sample."""

    at_seconds: float
    name: str
    detail: str = ""
    members: tuple[str, ...] = ()
    """The names of the members that a fault hit. The fault lasts until the next HEALED that names them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberEvent:
    """A row of `raft_events`. A sample's rows begin with the `role` that each member had at its start."""

    at_seconds: float
    member: str
    event: str
    """The value of a `RaftEvent.kind`."""
    term: int
    role: str
    """The member's role after the event."""
    peer: str = ""
    index: int = 0
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TracedMessage:
    """One Raft message. `results.messages.traced` builds it."""

    sent_seconds: float
    received_seconds: float | None
    """None if the message was lost, or its arrival is unknown."""
    sender: str
    receiver: str
    kind: str
    term: int
    index: int = 0
    entries: int = 0
    bytes: int = 0
    is_refusal: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Lag:
    """How many entries of the leader's log a follower has not acknowledged."""

    at_seconds: float
    member: str
    entries: int


@loads_older_pickles()
@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One repetition on one system."""

    system: str
    started_at: datetime
    seconds: float
    requests: int = 0
    failures: int = 0
    first_failure: str = ""
    requests_per_second: float = 0.0
    latency_ms: Mapping[str, float] = field(default_factory=dict)
    """Keyed by p50, p90, p99, p999 and max; empty if nothing was timed."""
    generator_cpu_seconds: float = 0.0
    log_entries: int = 0
    histogram: bytes | None = None
    roles: Mapping[str, RoleUse] = field(default_factory=dict)
    series: tuple[Slice, ...] = ()
    events: tuple[Event, ...] = ()
    figures: Mapping[str, float] = field(default_factory=dict)
    """Further measures. Their names include their units."""
    conditions: Variables = field(default_factory=dict)
    """Every option of the cluster and the load that were run, defaults included. Older files have none."""
    verified_keys: int = field(default=0, compare=False)
    """The keys that matched the acknowledged writes after the load. Shown as progress, and not stored."""
    raft_events: tuple[MemberEvent, ...] = ()
    messages: tuple[TracedMessage, ...] = ()
    lag: tuple[Lag, ...] = ()

    def percentile_ms(self, share: str) -> float | None:
        """An entry of `latency_ms`; None if there is none, or the sample has too few requests for it."""
        return self.latency_ms.get(share) if self.requests >= REQUESTS_MIN.get(share, 0) else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Point:
    """One combination of variables, with all of its samples in the order of their repetition."""

    variables: Variables
    error: str
    started_at: datetime
    finished_at: datetime
    load_average: float
    samples: tuple[Sample, ...] = ()

    @property
    def name(self) -> str:
        return ", ".join(f"{name} {value}" for name, value in self.variables.items())


@loads_older_pickles()
@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What a run was asked to do. Only a run with the same plan can be resumed."""

    experiment: str
    values: Mapping[str, tuple[Value, ...]]
    repetitions: int
    seconds: float
    warmup_seconds: float
    quick: bool
    address: str = ""
    """The address of the joined Ray cluster; empty: each cluster starts its own Ray."""
    etcd: str = ""
    """The choice of etcd to compare with; empty if there is none."""
    given: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The endpoints of each system's external cluster."""
    variables: tuple[str, ...] = ()
    """The names of the variables, in the order of their declaration."""
    options: Mapping[str, Variables] = field(default_factory=dict)
    """The options of the cluster and the load that differ from their defaults, by canonical point."""
    networks: Mapping[str, str] = field(default_factory=dict)
    """The encoded network of each canonical point that has one."""
    question: str = ""
    """Empty for a built-in experiment."""
    caption: str = ""
    plots: tuple[Mapping[str, str | tuple[str, ...]], ...] = ()
    """The fields of each `Plot` that a user's experiment declares."""
    higher_is_better: tuple[str, ...] = ()
    lower_is_better: tuple[str, ...] = ()
    """This and `higher_is_better` hold names of figures."""
    digest: str = ""
    """A hash of the user's code, so that a run is not resumed after that has changed."""
    command: str = ""
    """The shell command that repeats the run; empty if a program began it. Resuming ignores it."""
    is_simulated: bool = False
    """Raft ran in virtual time. Each repetition is then a seed."""
    trace_seconds: float = 0.0
    """The length of the window in which messages are traced; 0: none are."""

    def encode(self) -> str:
        return msgspec.json.encode(self, order="sorted").decode()

    @classmethod
    def decode(cls, text: str) -> Plan:
        return msgspec.json.decode(text, type=cls)


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """What figures depend on besides the experiment."""

    commit: str
    cpu_model: str
    cpus: int
    memory_bytes: int
    kernel: str
    load_average: float
    versions: Mapping[str, str]
    ray_nodes: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Prediction:
    """What the model expects of one point."""

    variables: Variables
    requests_per_second: float
    latency_ms: Mapping[str, float]
    """Keyed by percentile, such as p50."""
    bottleneck: str
    extrapolated: str = ""
    """What is outside of the fitted range."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """One sweep, as it is in the file."""

    run_id: int
    plan: Plan
    environment: Environment
    started_at: datetime
    finished_at: datetime | None
    points: tuple[Point, ...] = ()
    predictions: tuple[Prediction, ...] = ()

    @property
    def experiment(self) -> str:
        return self.plan.experiment

    @property
    def is_simulated(self) -> bool:
        return self.plan.is_simulated
