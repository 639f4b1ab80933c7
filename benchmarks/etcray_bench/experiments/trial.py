"""The `Trial` that an experiment's functions get for each repetition, and the settings of a run."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

from etcray.client import Client
from etcray.support.older_pickles import loads_older_pickles
from etcray_bench.errors import LaboratoryError
from etcray_bench.results.records import Sample
from etcray_bench.systems.system import System

Reporter = Callable[[str], None]
"""A callback that gets a short description of the current step."""


@loads_older_pickles()
@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """How much is measured, and where."""

    seconds: float
    warmup_seconds: float
    repetitions: int
    quick: bool = False
    address: str = ""
    """The address of a running Ray cluster; empty: each cluster starts its own Ray."""
    given: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """By system: the endpoints of a running cluster that is used instead of a new one."""
    etcd: Path | None = None
    """The program to compare with."""
    directory: Path = field(default_factory=Path)
    """Each cluster gets a directory in it."""
    trace_seconds: float = 0.0
    """How long each repetition traces Raft's messages."""


@dataclass
class Trial:
    """The argument of an experiment's setup, faults and measures. They run in the experiment's process."""

    system: System
    point: Mapping[str, Any]
    """The values of the variables and options."""
    settings: Settings
    tell: Reporter
    figures: dict[str, float] = field(default_factory=dict)
    """The measures so far, and the counters of the workload. Added entries are stored too."""
    at_edges: list[Callable[[], object]] = field(default_factory=list)
    """Called at the start and at the end of the measured time."""
    measured: Sample | None = None

    @cached_property
    def client(self) -> Client:
        """A client of the cluster, which is closed after the repetition."""
        return self.system.client()

    @property
    def seconds(self) -> float:
        """The measured time."""
        return self.settings.seconds

    @property
    def sample(self) -> Sample:
        """What the load generators measured. Raises LaboratoryError before the load has ended."""
        if self.measured is None:
            raise LaboratoryError("there is a sample only after a workload has run")
        return self.measured

    def rate(self, begin: float, end: float) -> float:
        """Operations per second between two times, in seconds from the start of the measurement."""
        last = min(end, self.sample.seconds) + 1e-6
        inside = [one for one in self.sample.series if begin <= one.at_seconds <= last - one.slice_seconds]
        seconds = sum(one.slice_seconds for one in inside)
        return sum(one.requests for one in inside) / seconds if seconds else 0.0

    def close(self) -> None:
        if "client" in vars(self):
            self.client.close()
