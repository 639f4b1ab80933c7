"""The supervisor as a Ray actor: a thread that runs the `ControlLoop`, and the calls that it serves."""

from __future__ import annotations

import os
import threading
import time
import traceback
from typing import Final

import msgspec

from etcray.health.supervised import with_delays
from etcray.protocol.goals import Forecast, decode_goal, encode_forecast
from etcray.protocol.spec import cluster_directory, decode_spec, encode_spec
from etcray.protocol.status import encode_status
from etcray.runtime import ray_deaths, succession
from etcray.supervisor.control_loop import ControlLoop
from etcray.supervisor.deaths import Deaths
from etcray.supervisor.lifecycle import ROLLING_RESTART
from etcray.supervisor.membership.controller import PendingGoal
from etcray.supervisor.membership.forecast import forecast_for
from etcray.supervisor.placement.autoscaling import Autoscaling
from etcray.supervisor.ray_metrics import RayMetrics
from etcray.supervisor.records import ActorFactory, GatewayRecord, HistoryRecord, MemberRecord
from etcray.supervisor.runtime import RayRuntime
from etcray.supervisor.settings import Request
from etcray.support.event_log import EventLog, beside
from etcray.support.tick_clock import wall_ms

EXIT_DEFECT: Final = 70
LAST_WRITE_SECONDS: Final = 5.0


class Supervisor:
    """Calls run on other threads than the control loop, and use only its thread-safe parts."""

    def __init__(
        self,
        spec: bytes,
        member_class: ActorFactory,
        gateway_class: ActorFactory,
        history_class: ActorFactory,
    ) -> None:
        from ray import get_runtime_context
        from ray.util import metrics

        os.umask(0o077)  # files that this process creates are private to their owner
        first = decode_spec(spec)
        self._log = EventLog(beside(cluster_directory(first), "supervisor"), "supervisor")
        self._logged_step = ""
        self._runtime = RayRuntime(
            {MemberRecord: member_class, GatewayRecord: gateway_class, HistoryRecord: history_class}
        )
        is_restarted = get_runtime_context().was_current_actor_reconstructed or succession.is_successor()
        self._deaths = Deaths(first.name, self._log, is_restarted=is_restarted)
        self._loop = ControlLoop(self._runtime, first, self._deaths.note, is_restarted=is_restarted)
        self._spec_store, self._membership = self._loop.spec_store, self._loop.membership
        self._autoscaling = Autoscaling(self._spec_store.spec, self._loop.machines, self._log.note)
        self._metrics = RayMetrics(metrics)
        self._stopping = threading.Event()
        self._stop_lock = threading.Lock()
        self._report, self._reported_at = self._loop.status(), time.monotonic()
        if is_restarted and ray_deaths.take_planned_restart(first.name):
            self._log.note("restarted", who="supervisor", reason=ROLLING_RESTART)
        elif is_restarted:
            self._deaths.note("died", who="supervisor", reason="Ray has restarted it", process=0)
        self._log.note("opened", process=os.getpid())
        self._log.start(self._log_membership_step)
        if first.gateway_plan is not None or any(member.pin for member in first.members):
            self._loop.machines.start()  # otherwise there is this machine only
            self._autoscaling.start()
            own, store = succession.record_of_this_actor(spec), self._spec_store
            arguments = first.name, own, lambda: store.settings.replace_after_seconds
            threading.Thread(target=succession.keep, args=arguments, name="succession", daemon=True).start()
        self._thread = threading.Thread(target=self._run, name="supervision", daemon=True)
        self._thread.start()

    def __repr__(self) -> str:
        """Shown in Ray's dashboard."""
        return f"etcray {self._spec_store.identity.name}: supervisor"

    # --- calls --------------------------------------------------------------------------------

    def status(self) -> bytes:
        """The encoded ClusterStatus."""
        head_seconds, loop_seconds = (
            self._loop.machines.head_silent_seconds,
            time.monotonic() - self._reported_at,
        )
        report = msgspec.structs.replace(self._report, deaths=self._deaths.recent)
        return encode_status(with_delays(report, head_seconds, loop_seconds, wall_ms()))

    def scan_again(self) -> None:
        """Called after `etcray delete`, so that the status no longer lists what it has deleted."""
        self._loop.leftovers.scan_again()

    def plan_restart(self, name: str) -> None:
        """Called before a rolling restart ends the actor of this name in the status, or the supervisor."""
        if name == ray_deaths.SUPERVISOR:
            ray_deaths.plan_restart(self._spec_store.identity.name)
        else:
            self._loop.lifecycle.plan_restart(name)

    def reach(self, goal: bytes, seconds: float) -> str:
        """Pursue a membership goal for at most `seconds`. Returns an empty string once it is reached, else
        the reason why not. Idempotent."""
        pending = PendingGoal(decode_goal(goal))
        self._membership.submit(pending)
        self._runtime.wake()
        if pending.ended.wait(seconds):
            return pending.refusal
        self._membership.withdraw(pending)
        return f"not finished within {seconds:.0f} s: {self._membership.described or 'no reason is known'}"

    def foresee(self, goal: bytes) -> bytes:
        """The encoded `Forecast` of a goal. Changes nothing."""
        facts = self._membership.facts
        if facts is None:
            return encode_forecast(Forecast(refusal="the supervisor has not loaded the member list yet"))
        return encode_forecast(forecast_for(facts, decode_goal(goal)))

    def spec(self) -> bytes:
        """The current `ClusterSpec`, encoded."""
        return encode_spec(self._spec_store.spec)

    def is_stopping(self) -> bool:
        """Whether `stop` has been called."""
        return self._stopping.is_set()

    def change_settings(self, options: str, seconds: float) -> tuple[list[str], str]:
        """Apply the result of `config.settings.encode_changes`. Returns a line for each changed setting once
        that is committed and every serving actor has it; otherwise the problem. Idempotent."""
        request = Request(options)
        self._loop.settings.submit(request)
        self._runtime.wake()
        if request.done.wait(seconds):
            return request.lines, request.refusal
        request.done.set()
        return (
            [],
            f"the change is not finished after {seconds:.0f} s, see `etcray status`: {request.waits_for}",
        )

    def stop(self) -> None:
        """Stop all actors cleanly, and end the control loop. Idempotent. The caller kills the supervisor
        afterwards."""
        with self._stop_lock:
            self._stopping.set()
            self._runtime.wake()
            self._thread.join()
            self._loop.stop()
            self._log.note("closed")
            self._runtime.disk.finish(LAST_WRITE_SECONDS)
            self._spec_store.write_behind()
            self._runtime.disk.submit(self._log.close)
            self._runtime.disk.finish(LAST_WRITE_SECONDS)

    # --- the loop -----------------------------------------------------------------------------

    def _run(self) -> None:
        loop, lifecycle = self._loop, self._loop.lifecycle
        try:
            lifecycle.take_over()
            while not self._stopping.is_set():
                loop.turn(self._autoscaling.usage)
                self._autoscaling.turn(lifecycle, self._spec_store.spec)
                report = loop.status(self._autoscaling.described)
                removable = self._autoscaling.removable(report.members)
                self._report = msgspec.structs.replace(report, autoscaled_members=removable)
                self._reported_at = time.monotonic()
                loop.answer()
                self._metrics.turn(self._report, lifecycle.records.values(), lifecycle.clock())
                lifecycle.wait()
        except BaseException as error:
            # The state may be inconsistent. Ray restarts the supervisor, which rediscovers everything.
            reason = f"{type(error).__name__}: {error}"
            self._log.note("failed", reason=reason, traceback=traceback.format_exc())
            self._runtime.disk.submit(self._log.write)
            self._runtime.disk.finish(LAST_WRITE_SECONDS)
            os._exit(EXIT_DEFECT)

    def _log_membership_step(self) -> None:
        """Log each new step of a membership change, but not its progress. Runs on the log's thread."""
        doing = self._membership.described
        if doing.partition(" (")[0] != self._logged_step.partition(" (")[0]:
            self._log.note("membership", doing=doing or "nothing")
            self._logged_step = doing
