"""The supervisor without Ray or threads: its parts, and the order in which they take their turns."""

from __future__ import annotations

import dataclasses

import msgspec

from etcray.health.planned import PlannedSteps, Steps
from etcray.health.starting import HandOvers, Start
from etcray.health.supervised import assess, conclude, of_hosts
from etcray.health.timeline import Timeline
from etcray.protocol.spec import ClusterSpec
from etcray.protocol.status import ClusterStatus
from etcray.supervisor.gateways.controller import GatewayController
from etcray.supervisor.history.controller import HistoryController
from etcray.supervisor.leftovers import Leftovers
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.links import Links
from etcray.supervisor.membership.controller import MembershipController
from etcray.supervisor.placement.autoscaling import Usage
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.push import Pusher
from etcray.supervisor.records import GatewayRecord, MemberRecord, members_of, records_of
from etcray.supervisor.report import make_report, observe, silent_hosts, with_broken_links
from etcray.supervisor.runtime import Runtime
from etcray.supervisor.settings import SettingsController
from etcray.supervisor.spec_store import SpecStore
from etcray.support.event_log import Note
from etcray.support.tick_clock import wall_ms


class ControlLoop:
    """The caller runs `lifecycle.take_over` once, and then `turn`, `answer` and `lifecycle.wait` in a loop.
    It also keeps `machines` polled."""

    def __init__(self, runtime: Runtime, first_spec: ClusterSpec, note: Note, *, is_restarted: bool) -> None:
        self.spec_store = store = SpecStore(runtime, first_spec)
        store.find_newest()
        store.find_gateways()
        self.machines = Machines(runtime)
        self.lifecycle: Lifecycle = Lifecycle(
            runtime, records_of(store.spec), lambda: store.spec, lambda: self.membership.on_opened(), note
        )
        self.lifecycle.set_possible_voters(store.possible_voters(is_restarted=is_restarted))
        self.membership: MembershipController = MembershipController(self.lifecycle, store, self.machines)
        self.settings = SettingsController(self.lifecycle, store, first_spec, note)
        self._gateways = GatewayController(self.lifecycle, store, self.machines, note)
        self._histories = HistoryController(self.lifecycle, store, self.machines, note)
        self.leftovers = Leftovers(runtime, self.lifecycle, store, self.machines, note)
        self._links = Links(store.settings.timing.election_seconds)
        self._timeline = Timeline()
        self._start = Start(self.lifecycle.clock())
        self._planned = PlannedSteps()
        self._hand_overs = HandOvers()
        self._pusher = Pusher(self.lifecycle, store, self._histories)

    def turn(self, usage: Usage | None = None) -> None:
        """Do everything that is due. `usage` decides which machines are too idle for a gateway."""
        self.spec_store.write_behind()
        self.lifecycle.follow_nodes(self.machines.listed, self.machines.head_silent_seconds)
        self.machines.leave_out(self.lifecycle.presence.absent, self.lifecycle.presence.given_up)
        self.settings.turn()
        self._histories.turn(is_current=self.settings.is_committed)
        self._gateways.turn(usage)
        self.lifecycle.turn(
            are_settings_known=self.settings.are_known, head_silent_seconds=self.machines.head_silent_seconds
        )
        self.membership.turn(is_current=self.settings.is_committed)
        self._links.turn(members_of(self.lifecycle.records), self.lifecycle.clock())
        self.leftovers.turn()
        self.settings.propose()
        self._pusher.turn()  # last, so that it sends the changes of this turn

    def answer(self) -> None:
        """Wake the callers whose requests have ended. Publish the `status` first, which they may read."""
        self.membership.answer()
        self.settings.answer(self._pusher.without_settings())

    def status(self, autoscaling: str = "") -> ClusterStatus:
        """`autoscaling` describes the nodes that are awaited."""
        membership, histories = self.membership, self._histories
        doing = "; ".join(filter(None, (membership.described, autoscaling)))
        spec = self.spec_store.spec
        report = make_report(self.lifecycle, spec, doing, membership.next_name, histories.roles)
        report = with_broken_links(report, self._links.broken)
        if not self.settings.are_known:
            report = msgspec.structs.replace(report, serving=False, launch_refusal=self.settings.refusal)
        seen = dataclasses.replace(
            observe(self.lifecycle, report, membership.facts),
            has_fixed_gateways=spec.gateway_plan is None,
            are_settings_known=self.settings.are_known,
            is_membership_idle=membership.is_idle and not autoscaling,
            copies=histories.count(),
            without_settings=self._pusher.without_settings(),
            spec_problem=self.spec_store.problem,
            drain_problem=self.machines.warning,
            on_nodes=self.leftovers.conditions,
        )
        now = self.lifecycle.clock()
        found = self._start.without_false_alarms(assess(report, seen), report, now)
        restarting = [one.name for one in self.lifecycle.records.values() if one.state.is_restarting(now)]
        steps = Steps(restarting, membership.changes_voters)
        found = self._planned.without_false_alarms(found, report, steps, now)
        found = self._hand_overs.without_false_alarms(found, report, now)
        found += of_hosts(silent_hosts(self.lifecycle), found) if found else ()
        return conclude(report, self._timeline.update(found, now, wall_ms()))

    def stop(self) -> None:
        """Stop the gateways first, so that the history's last backup has every acknowledged write."""
        records = list(self.lifecycle.records.values())
        self.lifecycle.stop([one for one in records if isinstance(one, GatewayRecord)])
        self.lifecycle.end_released()
        self.lifecycle.stop([one for one in records if not isinstance(one, MemberRecord)])
        self.lifecycle.stop([one for one in records if isinstance(one, MemberRecord)])
