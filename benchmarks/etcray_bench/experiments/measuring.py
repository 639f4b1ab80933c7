"""Runs one load on one system, and returns it as a sample."""

from __future__ import annotations

import base64
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from itertools import cycle
from typing import Any, Final
from urllib.parse import unquote

from etcray.client import EtcrayError
from etcray.client.core import calls
from etcray_bench.experiments.recording import Recording
from etcray_bench.experiments.variables import load_conditions
from etcray_bench.load import (
    Checked,
    Load,
    LoadError,
    LoadResult,
    Part,
    Progress,
    conclude,
    flow,
    prepare,
    run_part,
)
from etcray_bench.load.own import OPEN_LOOP_CLIENTS, OPTIONS, run_own_part
from etcray_bench.load.result import together
from etcray_bench.results.records import ELECTION, PAUSE, PLACES, UNTIMED, Event, RoleUse, Sample, Slice
from etcray_bench.systems import machines
from etcray_bench.systems.system import System
from etcray_storage.errors import NO_SPACE
from etcray_storage.proto import rpc_pb2

POLL_SECONDS: Final = 0.2
"""How often the Raft term is read, and so how late an election may be marked."""
READ_TERM: Final = calls.PreparedCall(
    "/etcdserverpb.KV/Range",
    rpc_pb2.RangeRequest(key=b"term", serializable=True).SerializeToString(),
    lambda answer: int(rpc_pb2.RangeResponse.FromString(answer).header.raft_term),
    writes=False,
)
"""A serializable read, which one member answers alone. A status request would wait for unreachable ones."""


def measure_load(
    system: System,
    fields: Mapping[str, Any],
    *,
    seconds: float,
    warmup_seconds: float,
    recording: Recording,
    report: Callable[[str], None] = lambda doing: None,
    on_edge: Callable[[], None] = lambda: None,
    own: tuple[bytes, Mapping[str, Any]] | None = None,
    events: Sequence[Event] = (),
    limits: Callable[[], AbstractContextManager[object]] = nullcontext,
) -> Sample:
    """Run a load and verify it. Raises LoadError.

    `on_edge` is called at the start and at the end of the measured time. `own` is a pickled workload and its
    point. `events` is read after the load; its times are by time.perf_counter(). The load runs within
    `limits`, and its preparation and verification do not."""
    asked = Load(
        endpoints=system.endpoints, **{"seconds": seconds, "warmup_seconds": warmup_seconds, **fields}
    )
    has_faults = recording.has_faults
    system.refresh_roles()
    usages: list[Mapping[str, RoleUse]] = []
    readings: list[list[machines.Reading]] = []

    def at_edge() -> None:
        """No fault is active at `raft.edge`. The meters are read as near to the measured time as can be."""
        if usages:
            recording.end()
        usages.append(system.usage())
        readings.append(system.readings(load))
        for step in (raft.edge, recording.begin, on_edge) if len(usages) == 1 else (on_edge, raft.edge):
            step()

    def on_progress(progress: Progress) -> None:
        report(phase_text(progress))

    polls = has_faults or asked.tolerate_failures
    with system.isolated(asked) as load, RaftWatcher(system, polls=polls) as raft:
        if own is None:
            prepared = prepare(load, on_progress)
            with limits():
                parts = system.generate(
                    load, partial(run_part, load, prepared), at_edge, on_progress, is_foreign=False
                )
            result = conclude(load, prepared, parts, on_progress)
        else:
            with limits():
                parts = system.generate(
                    load, partial(run_own_part, load, *own), at_edge, on_progress, is_foreign=True
                )
            result = together(load, parts, Checked(), 0, OPEN_LOOP_CLIENTS)
            if result.failed and not result.operations:
                raise LoadError(f"every operation of the workload failed: {result.first_failure}")
    if any(NO_SPACE.message in unquote(error) for error in result.failures):
        raise LoadError("one repetition has filled the store: raise quota_backend_bytes, or measure less")
    if result.limit and result.failed:  # the cluster may still be working on requests that have timed out
        system.is_spent = True
    if raft.elections:  # etcray is more patient after an election, which would lengthen a later pause
        system.is_spent = True
    happened = [
        replace(event, at_seconds=min(max(0.0, event.at_seconds - result.started_monotonic), result.seconds))
        for event in (*events, *raft.elections)
    ]
    happened += [Event(at_seconds=0.0, name=PLACES, detail=places)] if (places := system.places()) else []
    conditions = {name: one for name, one in load_conditions(asked).items() if not own or name in OPTIONS}
    # Without a fault there are no probes, because their writes would change what is measured.
    pause = {PAUSE: result.longest_pause_ms} if load.tolerate_failures and not has_faults else {}
    sample = replace(
        sample_of(system.name, result),
        roles=used_between(usages),
        log_entries=raft.indexes[-1] - raft.indexes[0],
        events=tuple(sorted(happened, key=lambda event: event.at_seconds)),
        figures={**_figures_of(result, parts), **pause, **machines.conditions(*readings)},
        conditions={**conditions, "processes": len(parts), **system.hardware()},
    )
    return recording.added_to(sample, result.started_monotonic)


def phase_text(progress: Progress) -> str:
    rate = f", {progress.operations_per_second:,.0f}/s" if progress.operations_per_second else ""
    of_seconds = f" {progress.seconds:.1f} of {progress.of_seconds:g} s" if progress.of_seconds else ""
    return f"{progress.phase}{of_seconds}{rate}"


def _figures_of(result: LoadResult, parts: Sequence[Part]) -> dict[str, float]:
    figures: Counter[str] = Counter()
    for part in parts:
        figures.update(part.counts)
    busiest = max(part.cpu_seconds / part.seconds for part in parts)
    counts = flow.as_figures(result.flow, result.limit)
    return {**figures, **counts, f"{machines.PREFIX}generator_share": busiest}


class RaftWatcher:
    """Reads the log's index at both edges of the measured time, and looks for elections between them.

    It `polls` only where elections are expected, so as not to disturb other measurements; any other election
    is noticed at the end."""

    def __init__(self, system: System, *, polls: bool) -> None:
        self._system, self._polls = system, polls
        self._thread = threading.Thread(target=self._poll, name="elections", daemon=True)
        self._ended = threading.Event()
        self._term = 0
        self.indexes: list[int] = []
        self.elections: list[Event] = []
        """The events' times come from time.perf_counter()."""

    def edge(self) -> None:
        if self.indexes:
            self.__exit__()
        with self._system.client() as client:
            status = client.status()
        self.indexes.append(status.raft_index)
        self._note(status.raft_term, UNTIMED)
        if len(self.indexes) == 1 and self._polls:
            self._thread.start()

    def _note(self, term: int, when: str = "") -> None:
        if 0 < self._term < term:
            detail = f"term {term}{when}"
            self.elections.append(Event(at_seconds=time.perf_counter(), name=ELECTION, detail=detail))
        self._term = max(self._term, term)

    def _poll(self) -> None:
        """Asks the endpoints in turn: one that is cut off does not learn of an election."""
        with ExitStack() as stack:
            system = self._system
            clients = [
                stack.enter_context(system.client(2 * POLL_SECONDS, [one])) for one in system.endpoints
            ]
            for client in cycle(clients):
                if self._ended.wait(POLL_SECONDS):
                    return
                with suppress(EtcrayError):
                    self._note(client._call(READ_TERM))

    def __enter__(self) -> RaftWatcher:
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        if self._thread.ident is not None:
            self._thread.join()


def used_between(edges: list[Mapping[str, RoleUse]]) -> dict[str, RoleUse]:
    """The CPU time between two readings, and the memory at the second."""
    before, after = edges
    return {
        role: replace(use, cpu_seconds=max(0.0, use.cpu_seconds - before[role].cpu_seconds))
        for role, use in after.items()
        if role in before
    }


def sample_of(system: str, result: LoadResult) -> Sample:
    """A sample of the generators' measurements, without the servers' resource use."""
    latency, series = result.latency, result.series
    slices = tuple(
        Slice(
            at_seconds=number * series.slot_seconds,
            slice_seconds=series.slot_seconds,
            requests=count,
            failures=failures,
            latency_ms_max=worst if count else None,
        )
        for number, (count, failures, worst) in enumerate(
            zip(series.completions, series.failures, series.worst_ms, strict=True)
        )
    )
    return Sample(
        system=system,
        started_at=datetime.fromtimestamp(result.started_at, UTC).replace(tzinfo=None),
        seconds=result.seconds,
        requests=result.operations,
        failures=result.failed,
        first_failure=result.first_failure,
        requests_per_second=result.operations_per_second,
        latency_ms=result.latency_ms,
        generator_cpu_seconds=result.generator_cpu_seconds,
        histogram=base64.b64decode(latency.histogram) if latency.count else None,
        series=slices,
        verified_keys=result.checked.keys,
    )
