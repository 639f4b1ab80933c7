"""The supervisor as a Ray actor: the control loop's thread, and the methods that callers use."""

from __future__ import annotations

import os
import threading
import traceback
from typing import Final

import msgspec

from etcray.protocol.goals import Forecast, decode_goal, encode_forecast
from etcray.protocol.spec import cluster_directory, decode_spec, encode_spec
from etcray.protocol.status import ClusterStatus, encode_status
from etcray.supervisor.gateways.controller import GatewayController
from etcray.supervisor.history.controller import HistoryController
from etcray.supervisor.lifecycle import CallResult, Lifecycle
from etcray.supervisor.membership.controller import MembershipController, PendingGoal
from etcray.supervisor.membership.forecast import foresee
from etcray.supervisor.placement.autoscaling import Autoscaling
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.ray_metrics import RayMetrics
from etcray.supervisor.records import (
    ActorFactory,
    ActorRecord,
    GatewayRecord,
    HistoryRecord,
    MemberRecord,
    records_of,
)
from etcray.supervisor.report import make_report
from etcray.supervisor.settings import Request, SettingsController, settings_in
from etcray.supervisor.spec_store import SpecStore
from etcray.support.event_log import EventLog, beside

EXIT_DEFECT: Final = 70


class Supervisor:
    """The supervisor actor. Its methods run outside the control loop, and use only thread-safe state."""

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
        self._spec_store = SpecStore(decode_spec(spec))
        self._spec_store.find_newest()
        self._spec_store.find_gateways()
        self._log = EventLog(beside(cluster_directory(self._spec_store.spec), "supervisor"), "supervisor")
        self._doing = ""
        """The membership step that was last logged."""
        self._lifecycle = Lifecycle(
            records_of(self._spec_store.spec),
            {
                MemberRecord: member_class,
                GatewayRecord: gateway_class,
                HistoryRecord: history_class,
            },
            lambda: self._spec_store.spec,
            self._handle_result,
            self._log.note,
        )
        self._machines = machines = Machines()
        self._membership = MembershipController(self._lifecycle, self._spec_store, machines)
        self._gateways = GatewayController(self._lifecycle, self._spec_store, machines, self._log.note)
        self._autoscaling = Autoscaling(self._spec_store.spec, machines, self._log.note)
        self._metrics = RayMetrics(metrics)
        self._histories = HistoryController(self._lifecycle, self._spec_store, machines, self._log.note)
        self._settings = SettingsController(self._lifecycle, self._spec_store)
        self._stopping = threading.Event()
        self._stop_lock = threading.Lock()
        self._report = self._make_report()
        if get_runtime_context().was_current_actor_reconstructed:
            self._log.note("died", who="supervisor", reason="Ray has restarted it", process=0)
        self._log.note("opened", process=os.getpid())
        self._log.start(self._look)
        first = self._spec_store.spec
        if first.gateway_plan is not None or any(member.pin for member in first.members):
            machines.start()  # otherwise all actors run on this machine
            self._autoscaling.start()
        self._thread = threading.Thread(target=self._run, name="supervision", daemon=True)
        self._thread.start()

    def __repr__(self) -> str:
        """Shown in Ray's dashboard."""
        return f"etcray {self._spec_store.spec.name}: supervisor"

    # --- calls --------------------------------------------------------------------------------

    def status(self) -> bytes:
        """The encoded ClusterStatus."""
        return encode_status(self._report)

    def reach(self, goal: bytes, seconds: float) -> str:
        """Submit a goal and wait for it. Returns "" once it is reached; otherwise the reason for the refusal
        or the timeout. Idempotent."""
        pending = PendingGoal(decode_goal(goal))
        self._membership.submit(pending)
        if pending.ended.wait(seconds):
            return pending.refusal
        self._membership.withdraw(pending)
        return f"not finished within {seconds:.0f} s: {self._membership.described or 'no reason is known'}"

    def foresee(self, goal: bytes) -> bytes:
        """The encoded `Forecast` of a goal. Changes nothing."""
        facts = self._membership.facts
        if facts is None:
            return encode_forecast(Forecast(refusal="the supervisor has not loaded the member list yet"))
        return encode_forecast(foresee(facts, decode_goal(goal)))

    def spec(self) -> bytes:
        """The current `ClusterSpec`, encoded."""
        return encode_spec(self._spec_store.spec)

    def configure(self, before: bytes, after: bytes, seconds: float) -> str:
        """Change the run-time settings from those of the spec `before` to those of `after`. Returns "" once
        every serving actor has them; otherwise the problem. Idempotent."""
        request = Request(settings_in(decode_spec(before)), settings_in(decode_spec(after)))
        self._settings.submit(request)
        if request.done.wait(seconds):
            return request.refusal
        request.done.set()
        if not request.is_stored:
            return f"the supervisor has not stored the change after {seconds:.0f} s: see `etcray config show`"
        return (
            f"the change is stored, but {', '.join(request.waits_for)} has not applied it after "
            f"{seconds:.0f} s: see `etcray status`; `etcray restart` applies it"
        )

    def stop(self) -> None:
        """Stop gateways, then the history, then members, each cleanly, and end their processes. Idempotent.
        The supervisor is idle afterwards, and the caller kills it."""
        with self._stop_lock:
            self._stopping.set()
            self._lifecycle.wake()
            self._thread.join()
            record = list(self._lifecycle.records.values())
            # Gateways first, so that the history's last backup has every acknowledged write.
            self._lifecycle.stop([one for one in record if isinstance(one, GatewayRecord)])
            self._lifecycle.stop([one for one in record if not isinstance(one, MemberRecord)])
            members: list[ActorRecord] = [one for one in record if isinstance(one, MemberRecord)]
            self._lifecycle.stop(members)
            self._log.note("closed")
            self._log.close()

    # --- the loop -----------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            self._lifecycle.find_living()
            while not self._stopping.is_set():
                self._histories.turn()  # first, so that the lifecycle introduces the copy that is active now
                self._lifecycle.turn()
                self._membership.turn()
                self._autoscaling.turn(self._lifecycle, self._spec_store.spec)
                self._gateways.turn(self._autoscaling.usage)
                self._settings.turn()
                self._report = self._make_report()
                self._membership.answer()
                self._metrics.turn(self._report, self._lifecycle.records.values(), self._lifecycle.clock())
                self._lifecycle.wait()
        except BaseException as error:
            # Exit, so that Ray restarts the supervisor, which rediscovers the actors. That is safer than
            # continuing with inconsistent state, or letting this thread die unnoticed.
            reason = f"{type(error).__name__}: {error}"
            self._log.note("failed", reason=reason, traceback=traceback.format_exc())
            self._log.write()
            os._exit(EXIT_DEFECT)

    def _handle_result(self, result: CallResult) -> None:
        self._membership.handle_result(result)
        self._settings.handle_result(result)
        self._histories.handle_result(result)  # last: it may dismiss the actor

    def _make_report(self) -> ClusterStatus:
        membership = self._membership
        doing = "; ".join(filter(None, (membership.described, self._autoscaling.described)))
        report = make_report(self._lifecycle, self._spec_store.spec, doing, membership.next_name)
        report = self._histories.complete(report)
        warning = report.warning or self._machines.warning
        return msgspec.structs.replace(report, quorum_warning=membership.quorum_warning, warning=warning)

    def _look(self) -> None:
        """Log each new membership step. Runs on the event log's thread."""
        doing = self._membership.described
        if doing.partition(" (")[0] != self._doing.partition(" (")[0]:  # progress would crowd out the steps
            self._log.note("membership", doing=doing or "nothing")
            self._doing = doing
