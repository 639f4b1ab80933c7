"""The order in which a start gathers its facts, and how it waits for them to change."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Final

from etcray.config.options import applied
from etcray.errors import NotReadyError, RayError
from etcray.launching import reasons
from etcray.launching.decisions import Decision, Wait
from etcray.launching.facts import Facts, Search
from etcray.launching.finding import find_supervisor
from etcray.launching.inspection import gathering
from etcray.launching.nodes import awaiting_nodes, environments
from etcray.launching.rules import deciding, wording
from etcray.protocol.spec import NodePin, Placement, member_actor_name
from etcray.runtime import inventory, ray_connection, ray_runtime
from etcray.runtime.ray_connection import RaySession
from etcray.supervisor.placement.matching import pins_of, suited

STOPS_MAX: Final = 2
"""How often one start finishes stopping a cluster of its name."""

Reporter = Callable[[str], None]


def join_ray(facts: Facts, undo: ExitStack, report: Reporter) -> RaySession | None:
    """Returns None if the cluster is to get a Ray of its own. Raises ClusterError."""
    if not gathering.joins_ray(facts.options):
        return None
    facts = gathering.with_own_file(facts)
    if not ray_connection.is_connected():
        report(f"joining Ray at {facts.options.address}")
    try:
        session = ray_connection.join(facts.options.address or "auto", for_new_cluster=True)
    except RayError as error:
        if outside := gathering.with_survivors(facts).running.outside:
            raise RayError(f"{error}. Meanwhile {outside}") from error
        raise
    undo.callback(ray_connection.leave, session)
    if facts.options.is_command:
        ray_runtime.omit_library_serializers()
    return session


class Inquiry:
    """The facts of one start. Until it is closed, it keeps the nodes that it has requested from an
    autoscaler, and the runtime environment in which tasks and actors find etcray."""

    def __init__(self, facts: Facts, report: Reporter, session: RaySession | None = None) -> None:
        self.facts = facts
        self.session: Final = session
        self.has_requested_nodes = False
        self._report = report
        self._held = ExitStack()
        self._has_awaited_nodes = False
        self._stops = 0

    def close(self) -> None:
        self._held.close()

    def gather(self) -> None:
        """Read what runs, then the nodes, and then the disks and the backups. It ends early at a fact that
        makes the later ones irrelevant."""
        if self.session is not None:
            self.facts = gathering.with_supervisor(gathering.with_own_file(self.facts))
            if self.facts.running.has_supervisor:
                return
        if self.session is None or self.session.is_own:
            environments.refuse_in_own_ray(self.facts.options)
            if self.facts.options.wait_for_nodes is not None:
                self._report("warning: --wait-for-nodes has no effect without --address")
        else:
            self._read_absences()
            if self.facts.running.outside_has_quorum or self.facts.missing_nodes:
                return
            self._reach_nodes()
        nodes = gathering.nodes_of(self.session)
        facts = gathering.with_disks(self.facts, inventory.machines(nodes))
        if nodes and facts.disks.stored is None:  # a node that was left out may have the cluster
            awaiting_nodes.await_silent(self._report)
            if pins_of(present := gathering.nodes_of(self.session)) != pins_of(nodes):
                nodes, facts = present, gathering.with_disks(self.facts, inventory.machines(present))
        facts = gathering.with_backups(facts._replace(search=self._search_of(nodes)))
        self.facts = gathering.with_recency(facts, inventory.machines(nodes))

    def _search_of(self, nodes: list[dict[str, Any]]) -> Search:
        if not nodes:
            return Search((NodePin(hostname=os.uname().nodename, address=""),))
        for_members = len(set(pins_of(suited(nodes, self._placement.members_on))))
        return Search(
            tuple(dict.fromkeys(pins_of(nodes))), True, for_members, self.facts.search.waited_seconds
        )

    def decide(self) -> Decision:
        """Decide, and wait as long as the decision says so. Each kind of wait has its own limit.

        Only a dry run returns a `Wait`, because it neither stops a cluster nor requests nodes."""
        while isinstance(decision := deciding.decide(self.facts), Wait):
            match decision.reason:
                case reasons.OwnerMayRun():
                    self._watch_backups(decision.reason)
                case _ if self.facts.is_dry_run:
                    break
                case reasons.Stopping():
                    self._finish_stopping(decision.reason)
                    self.gather()
                case reasons.MissingNodes():
                    self._await_nodes()
                    self.gather()
                case reasons.LateDisks():
                    self._await_disks(decision.reason)
        return decision

    # --- gathering in a joined Ray ------------------------------------------------------------

    @property
    def _placement(self) -> Placement:
        spec = self.facts.disks.stored or self.facts.new
        return applied(spec.settings, self.facts.options).placement

    @property
    def _members(self) -> int:
        return (self.facts.disks.stored or self.facts.new).nodes

    def _read_absences(self) -> None:
        """Find members that run outside this Ray, and count the nodes that it lacks."""
        if not ray_runtime.actor_names(member_actor_name(self.facts.options.name, "")):
            self.facts = gathering.with_survivors(self.facts)
        missing = 0
        if not self._has_awaited_nodes:
            least = self.facts.options.wait_for_nodes
            if least is not None and not self.facts.is_dry_run:
                # A start also waits briefly for one node per member, although it can do without them.
                least = max(least, self._members)
            missing = awaiting_nodes.count_missing(
                least, self._members, self._placement.members_on, self._report
            )
        self.facts = self.facts._replace(missing_nodes=missing)

    def _reach_nodes(self) -> None:
        """Make etcray importable on the nodes, so that tasks can read their disks."""
        environment = environments.prepare(self.facts.options, self._placement, self._report)
        self._held.enter_context(ray_runtime.using(environment))
        if find_supervisor(self.facts.options.name):  # another launcher was faster
            self.facts = gathering.with_supervisor(self.facts)

    # --- waiting ------------------------------------------------------------------------------

    def _watch_backups(self, reason: reasons.OwnerMayRun) -> None:
        doing = wording.of_delay(reason)
        if not self.facts.watched_seconds:
            self._report(doing)
        self.facts = gathering.after_watching(self.facts, doing)

    def _await_disks(self, reason: reasons.LateDisks) -> None:
        """Pause, and gather again if the nodes have changed, or the wait is over. The first report is a
        warning, because a program shows no others."""
        self._report(("" if self.facts.search.waited_seconds else "warning: ") + wording.of_delay(reason))
        time.sleep(awaiting_nodes.REPORT_SECONDS)
        search, backups = self.facts.search, self.facts.backups
        search = search._replace(waited_seconds=search.waited_seconds + awaiting_nodes.REPORT_SECONDS)
        self.facts = self.facts._replace(search=search)
        is_over = reason.seconds_left <= awaiting_nodes.REPORT_SECONDS
        if is_over or set(pins_of(gathering.nodes_of(self.session))) != set(search.nodes):
            self.gather()
            if self.facts.disks.stored is None and self.facts.backups != backups:
                self.facts = self.facts._replace(has_seen_life=True)

    def _finish_stopping(self, reason: reasons.Stopping) -> None:
        """The process that began the stop may have been killed, so waiting alone might never end."""
        if self._stops == STOPS_MAX:
            raise NotReadyError(f"still {wording.of_delay(reason)}")
        self._stops += 1
        self._report(wording.of_delay(reason))
        if (supervisor := find_supervisor(reason.name)) is not None:
            ray_runtime.stop_cluster(supervisor, lambda: False)

    def _await_nodes(self) -> None:
        assert not self._has_awaited_nodes, "a start waits for nodes only once"
        options = self.facts.options
        nodes = awaiting_nodes.awaited_nodes(
            options.name, options.wait_for_nodes, self._members, self._placement.members_on, self._report
        )
        self.has_requested_nodes = self._held.enter_context(nodes)
        self._has_awaited_nodes = True
