"""Faults, and the thread that injects them on time."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from signal import Signals
from typing import Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.trial import Trial
from etcray_bench.load.availability import WRITE, Pause, Prober, await_pauses
from etcray_bench.load.own import describe_error
from etcray_bench.results.records import HEALED, Event, Value
from etcray_bench.systems.system import Process

Time = float | str
"""Seconds from the start of the measurement, or a share of it such as "50%"."""
Action = Callable[[Trial], object]

MEMBER_ROLES: Final = ("leader", "follower")
ROLES: Final = (*MEMBER_ROLES, "gateway", "history")
_TOLERANT: Final = {"tolerate_failures": True}


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault that is injected under load. Timelines mark it with its name."""

    name: str
    start: Action
    _: KW_ONLY
    at: Time
    stop: Action | None = None
    """This undoes the fault at `until`, or else when the measured time and any pause have ended."""
    until: Time | None = None
    detail: str = ""
    options: Mapping[str, Value] = field(default_factory=_TOLERANT.copy)
    """The options of the cluster and the load that the fault needs."""

    def times(self, seconds: float) -> tuple[float, float]:
        """Its start and its end, in a measurement of this length. Raises LaboratoryError."""
        if self.until is not None and self.stop is None:
            raise LaboratoryError(f"the fault {self.name!r} has `until`, but no `stop`")
        begin = _seconds(self.at, seconds)
        end = seconds if self.until is None else _seconds(self.until, seconds)
        if not 0 <= begin < end <= seconds:
            span = f"at {begin:g} s" if self.until is None else f"from {begin:g} to {end:g} s"
            raise LaboratoryError(
                f"the fault {self.name!r} {span} does not fit into the {seconds:g} s that are measured: "
                'measure longer, or give times as shares such as "50%"'
            )
        return begin, end

    def describe(self, seconds: float) -> str:
        begin, end = self.times(seconds)
        span = f"at {begin:.3g} s" if self.stop is None else f"from {begin:.3g} to {end:.3g} s"
        return f"{self.name} ({self.detail}) {span}" if self.detail else f"{self.name} {span}"


def _seconds(when: Time, whole: float) -> float:
    with suppress(ValueError, TypeError):
        return float(when[:-1]) * whole / 100 if isinstance(when, str) and when[-1:] == "%" else float(when)
    raise LaboratoryError(f'a time is a number of seconds or a share such as "50%", not {when!r}')


def _the(role: str, roles: Sequence[str]) -> str:
    if role not in roles:
        raise LaboratoryError(f"the role must be one of {', '.join(roles)}, not {role!r}")
    return f"a {role}" if role in ("follower", "gateway") else f"the {role}"


def kill(role: str, *, at: Time) -> Fault:
    """SIGKILL to the leader, a follower, a gateway or the history. etcray's supervisor restarts it at once; a
    member of etcd is restarted after the load."""
    return Fault("kill", lambda trial: trial.system.kill(role), at=at, detail=_the(role, ROLES))


def pause(role: str, *, at: Time, until: Time | None = None) -> Fault:
    """Send SIGSTOP, and later SIGCONT, to the process that has the role at the start."""
    paused: list[Process] = []

    def start(trial: Trial) -> None:
        paused.append(trial.system.find(role))
        trial.system.signal(paused[-1], Signals.SIGSTOP)

    def stop(trial: Trial) -> None:
        trial.system.signal(paused.pop(), Signals.SIGCONT)

    return Fault("pause", start, at=at, stop=stop, until=until, detail=_the(role, ROLES))


def slow_disk(role: str, ms: float, *, at: Time, until: Time | None = None) -> Fault:
    """Each write to the log of the leader, or of a follower, takes `ms` longer."""
    return _slow("slow disk", role, ms, 0.0, at, until)


def slow_peer(role: str, ms: float, *, at: Time, until: Time | None = None) -> Fault:
    """Each round trip to the leader, or to a follower, takes `ms` longer."""
    return _slow("slow peer", role, 0.0, ms, at, until)


def _slow(name: str, role: str, disk_ms: float, peer_ms: float, at: Time, until: Time | None) -> Fault:
    if not 0 <= disk_ms + peer_ms <= 60_000:
        raise LaboratoryError(f"a delay must be from 0 to 60,000 ms, not {disk_ms + peer_ms}")
    return Fault(
        name,
        lambda trial: trial.system.slow(role, disk_ms=disk_ms, peer_ms=peer_ms),
        at=at,
        stop=lambda trial: trial.system.slow(role, disk_ms=0.0, peer_ms=0.0),
        until=until,
        detail=f"{_the(role, MEMBER_ROLES)}, +{disk_ms + peer_ms:g} ms",
        options={"can_be_slowed": True},
    )


class Schedule:
    """Injects the faults of one trial, one at a time: a slow action delays those after it.

    With running `probers`, it measures the `pause`. A fault without `until` stays until that has ended."""

    def __init__(self, faults: Sequence[Fault], trial: Trial, probers: Sequence[Prober] = ()) -> None:
        self._faults, self._trial = faults, trial
        self._writes = [one.served[WRITE] for one in probers]
        self.pause: Pause | None = None
        self._thread = threading.Thread(target=self._run, name="faults", daemon=True)
        self._cancelled = threading.Event()
        self._error = ""
        self.events: list[Event] = []
        """The events' times come from time.perf_counter()."""

    def edge(self) -> None:
        """Start the faults when the measurement starts. When it ends, wait until every fault is undone."""
        if self._thread.ident is None:
            self._thread.start()
        else:
            self._thread.join()
            if self.pause is not None and not self.pause.has_ended:  # the verification needs a quorum
                self._trial.system.begin_healing()

    def _run(self) -> None:
        begun = time.perf_counter()
        times = [fault.times(self._trial.seconds) for fault in self._faults]
        steps = [(begin, True, number) for number, (begin, _) in enumerate(times)]
        steps += [(times[at][1], False, at) for at, one in enumerate(self._faults) if one.until is not None]
        active: set[int] = set()
        for due, is_start, number in sorted(steps):
            is_cancelled = self._wait_until(begun + due)
            if is_start and not is_cancelled and self._act(self._faults[number], is_start=True):
                active.add(number)
            elif not is_start and number in active:
                active.remove(number)
                self._act(self._faults[number], is_start=False)
        if (active or self._writes) and not self._wait_until(begun + self._trial.seconds) and self._writes:
            (self.pause,) = await_pauses([self._writes], begun, self._cancelled.wait)
        for number in sorted(active):
            self._act(self._faults[number], is_start=False)

    def _wait_until(self, moment: float) -> bool:
        """Returns whether the schedule is cancelled."""
        return self._cancelled.wait(max(0.0, moment - time.perf_counter()))

    def _act(self, fault: Fault, *, is_start: bool) -> bool:
        """Returns whether it succeeded. A failure cancels the schedule."""
        at, action = time.perf_counter(), fault.start if is_start else fault.stop
        earlier = len(self._trial.system.hits)
        try:
            if action is not None:
                action(self._trial)
        except Exception as error:
            self._error = self._error or f"the fault {fault.name!r} raised {describe_error(error)}"
            self._cancelled.set()
            return False
        if is_start or fault.until is not None:
            hits = self._trial.system.hits[earlier:]
            self.events.append(
                Event(
                    at_seconds=hits[0].at if hits else at,
                    name=fault.name if is_start else HEALED,
                    detail=fault.detail,
                    members=tuple(dict.fromkeys(hit.member for hit in hits)),
                )
            )
        return True

    def __enter__(self) -> Schedule:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Undoes the faults at once, if the load has ended early. Raises LaboratoryError if one failed."""
        self._cancelled.set()
        if self._thread.ident is not None:
            self._thread.join()
        if self._error and kind is not KeyboardInterrupt:
            raise LaboratoryError(self._error)
