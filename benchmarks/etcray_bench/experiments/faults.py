"""Something goes wrong under load: the leader's process is killed, or one member is slow for a while."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import ClassVar, Final

from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Settings, Teller, Variable
from etcray_bench.experiments.measuring import measure_load
from etcray_bench.results.records import Event, Sample
from etcray_bench.systems.spec import SystemSpec
from etcray_bench.systems.system import System, SystemFailedError

Deed = Callable[[], float | None]
"""Does something to a cluster; returns when, by time.perf_counter(), if that was not right now."""

FAILOVER_SECONDS_MIN: Final = 6.0
"""A cluster needs some seconds to serve again."""
PUT_SECONDS_MAX: Final = 1.0
"""Then a writer asks again. A server that is merely paused for less is waited for."""
CLEAR_SECONDS_MAX: Final = 0.3
"""At either end of each third this much is in no figure: it belongs to both."""


class Fault:
    """One deed after each third of the measured time, in a thread."""

    def __init__(self, seconds: float, deeds: Sequence[Deed]) -> None:
        self._seconds = seconds
        self._left = list(deeds)
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name="fault")
        self._edge_at = 0.0
        self._error: Exception | None = None
        self.times: list[float] = []
        """When each was done, in seconds of the measured time."""

    def edge(self) -> None:
        """The measured time begins, or ends."""
        if not self._edge_at:
            self._edge_at = time.perf_counter()
            self._thread.start()

    def _run(self) -> None:
        try:
            while self._left:
                due = self._edge_at + self._seconds * (len(self.times) + 1) / 3
                if self._ended.wait(max(0.0, due - time.perf_counter())):
                    return
                self.times.append((self._left.pop(0)() or time.perf_counter()) - self._edge_at)
        except Exception as error:
            self._error = error

    def end(self) -> None:
        """Also what was begun, if the load did not live to see its end. Raises what went wrong."""
        self._ended.set()
        if self._edge_at:
            self._thread.join()
            for deed in self._left if self.times else ():
                deed()
        if self._error is not None:
            raise self._error


class Failover(Experiment):
    name = "failover"
    question = "How long do writes pause after the leader's process is killed with SIGKILL?"
    variables = (
        Variable("system", ("etcray", "etcd"), in_turns=True),
        Variable("writers", (8,), quick=(4,)),
    )
    plots = (
        Plot("timeline", lines=("system",)),
        Plot("distribution", lines=("system",), y="pause_ms", y_label="write pause, ms"),
    )
    repetitions = 50
    quick_repetitions = 2
    caption = "Each repetition is one kill; the pause is the longest interval without an acknowledged write."

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Teller) -> Sample:
        return measure_failover(system, settings, tell, writers=int(point["writers"]))


def measure_failover(system: System, settings: Settings, tell: Teller, *, writers: int = 8) -> Sample:
    """One kill. Returns when the killed member is back."""
    system.await_whole()
    seconds = max(settings.seconds, FAILOVER_SECONDS_MIN)
    fault = Fault(seconds, [system.kill_leader])
    load = {"clients": writers, "tolerate_failures": True, "request_seconds_max": PUT_SECONDS_MAX}
    try:
        sample = measure_load(
            system,
            load,
            seconds=seconds,
            warmup_seconds=settings.warmup_seconds,
            tell=tell,
            on_edge=fault.edge,
        )
    finally:
        fault.end()
        system.begin_healing()
        tell("waiting for the killed member")
        system.await_whole()
    (killed,) = fault.times
    if not any(each.requests for each in sample.series if each.at_seconds > killed):
        raise SystemFailedError(f"no write was answered for {seconds - killed:.0f} s")
    return replace(
        sample,
        events=(Event(at_seconds=killed, name="SIGKILL", detail="the leader's process"),),
        figures={"pause_ms": sample.figures["pause_ms"], "failed_puts": sample.failures},
    )


class SlowMember(Experiment):
    """The middle third of the measured time is with the fault."""

    what: ClassVar[str]
    seconds = 12.0
    quick_seconds = 3.0
    plots = (
        Plot("timeline", lines=("role", "delay_ms")),
        Plot(
            "scaling",
            x="delay_ms",
            lines=("role", "clients"),
            y="share_while_slow",
            y_label="throughput during the fault, relative to before",
            ideal="flat",
        ),
    )

    def spec(self, point: PointValues) -> SystemSpec:
        return SystemSpec(can_be_slowed=True)

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Teller) -> Sample:
        delay, role = float(point["delay_ms"]), str(point["role"])
        deeds = [lambda: self._slow(system, role, delay), lambda: self._slow(system, role, 0.0)]
        fault = Fault(settings.seconds, deeds)
        try:
            sample = self.run_load(system, point, settings, tell, on_edge=fault.edge)
        finally:
            fault.end()
        begun, ended = fault.times
        clear = min(CLEAR_SECONDS_MAX, settings.seconds / 12)
        before = rate_between(sample, clear, begun - clear)
        during = rate_between(sample, begun + clear, ended - clear)
        return replace(
            sample,
            events=(
                Event(at_seconds=begun, name="slow", detail=f"{self.what} of the {role} +{delay:g} ms"),
                Event(at_seconds=ended, name="healed"),
            ),
            figures={
                "before_per_second": before,
                "while_slow_per_second": during,
                "after_per_second": rate_between(sample, ended + clear, settings.seconds - clear),
                "share_while_slow": during / before if before else 0.0,
            },
        )

    def _slow(self, system: System, role: str, delay_ms: float) -> None:
        raise NotImplementedError(f"{self.name} slows nothing")


class SlowDisk(SlowMember):
    name = "slow-disk"
    what = "disk"
    question = "What happens to puts while the disk of the leader, or of one follower, is slow?"
    variables = (
        Variable("role", ("leader", "follower"), quick=("follower",)),
        Variable("delay_ms", (0.0, 5.0, 20.0, 100.0), quick=(20.0,)),
        Variable("clients", (64,), quick=(16,)),
    )
    caption = "One slow member, leader or follower, need not matter: the other two form a quorum."

    def _slow(self, system: System, role: str, delay_ms: float) -> None:
        system.slow(role, disk_ms=delay_ms, peer_ms=0.0)


class SlowPeer(SlowMember):
    name = "slow-peer"
    what = "answers"
    question = "What happens to puts while one follower responds slowly?"
    variables = (
        Variable("role", ("follower",)),
        Variable("delay_ms", (0.0, 5.0, 20.0, 100.0), quick=(20.0,)),
        Variable("clients", (64,), quick=(16,)),
    )

    def _slow(self, system: System, role: str, delay_ms: float) -> None:
        system.slow(role, disk_ms=0.0, peer_ms=delay_ms)


def rate_between(sample: Sample, begin: float, end: float) -> float:
    """Requests per second, from the slices that lie within."""
    inside = [
        each
        for each in sample.series
        if begin <= each.at_seconds and each.at_seconds + each.slice_seconds <= end
    ]
    seconds = sum(each.slice_seconds for each in inside)
    return sum(each.requests for each in inside) / seconds if seconds else 0.0
