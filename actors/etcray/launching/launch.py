"""Carries out a start: gather the facts, decide, and act. A dry run is the first two steps.

Without `--address`, the decision precedes the start of Ray, so that a refusal comes at once. When a step
fails, the earlier ones are undone. The last step creates the supervisor, which creates all other actors.
"""

from __future__ import annotations

import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from etcray.config.option_table import LaunchOptions
from etcray.config.options import check_options, in_force
from etcray.config.settings import changes
from etcray.errors import ClusterRunningError, NotReadyError, OptionsError
from etcray.launching import reasons, supervisors
from etcray.launching.decisions import Decision, Refuse, Start
from etcray.launching.facts import Action, Facts, Running
from etcray.launching.finding import find_supervisor
from etcray.launching.inspection import claiming, gathering
from etcray.launching.inspection.inquiry import Inquiry, join_ray
from etcray.launching.nodes import environments
from etcray.launching.nodes.platforms import check_platform
from etcray.launching.preparation import preflight, preparing, restoring
from etcray.launching.rules import deciding, wording
from etcray.protocol.spec import (
    ClusterSpec,
    encode_spec,
)
from etcray.runtime import (
    cut_tolerance,
    inventory,
    ray_connection,
    ray_runtime,
    run_file,
    state_file,
)
from etcray.runtime.ray_connection import RaySession
from etcray.runtime.run_file import RunRecord
from etcray.support.event_log import LAUNCHED, add_to_failure_log
from etcray.support.job_paths import persistent_path
from etcray.support.periodic import Periodic
from etcray_storage.errors import DataDirectoryError

RECORD_SECONDS: Final = 2.0
"""A deleted run record is rewritten within this time."""

_launching: Final = threading.Lock()
"""Serializes launches, so that two threads do not both find a port or a name free."""


Reporter = Callable[[str], None]


class Outcome(NamedTuple):
    action: Action
    summary: str
    has_turned_history_on: bool = False
    """Unused. It holds its place, because two releases exchange this tuple over Ray Client."""
    has_settings_to_change: bool = False
    """A cluster that was taken over lacks settings that the options give, and that need no restart."""


@dataclass(slots=True)
class Launched:
    """The resources that the launching process holds until the cluster stops."""

    outcome: Outcome
    lock: state_file.LaunchLock
    session: RaySession
    supervisor: Any
    record: RunRecord
    _keeping_record: Periodic = field(init=False)

    def __post_init__(self) -> None:
        place = run_file.run_directory()
        if self.outcome.action is Action.CONNECT:
            self.lock.release()

        def keep_record() -> bool:
            if self.lock.is_held:
                run_file.restore(self.record, place)
            return self.lock.is_held

        self._keeping_record = Periodic("etcray-run-record", RECORD_SECONDS, keep_record)

    def release(self) -> None:
        """Disconnect from Ray, stop it if etcray started it, and unlock the directory. The caller has already
        stopped the supervisor."""
        self._keeping_record.stop()
        ray_connection.leave(self.session)
        run_file.remove(self.record.name)
        self.lock.release()


Factories = tuple[Callable[[], type[Any]], Callable[[], type[Any]], Callable[[], type[Any]]]
"""Functions that return the actor classes of members, gateways and the history. Ray stores them by name with
a running supervisor, so they must keep their names and this module."""


def member_class() -> type[Any]:
    """Imports the class lazily, because it loads DuckDB."""
    from etcray.member import actor

    return actor.MemberActor


def gateway_class() -> type[Any]:
    """Imports the class lazily, like `member_class`."""
    from etcray.gateway import actor

    return actor.GatewayActor


def history_class() -> type[Any]:
    """Imports the class lazily, like `member_class`."""
    from etcray.history import actor

    return actor.HistoryActor


FACTORIES: Final[Factories] = (member_class, gateway_class, history_class)


def launch(
    options: LaunchOptions,
    report: Reporter = lambda step: None,
    factories: Factories = FACTORIES,
    previous: Running | None = None,
) -> Launched:
    """Start the cluster's supervisor, without waiting for the cluster to be ready. `report` is called with
    each slow step. `previous` is the previous launch, if the launcher is on another machine.

    Raises ClusterError or DataDirectoryError."""
    facts = first_facts(options)
    state_file.make_directory(facts.directory)
    with _launching, ExitStack() as undo:
        lock = state_file.LaunchLock(facts.directory)
        undo.callback(lock.release)
        restoring.clear(facts.directory)
        undo.callback(restoring.clear, facts.directory)
        facts, record = claiming.claim_name(facts, undo, report)
        facts = facts._replace(running=previous or facts.running)
        downloads = facts.directory / state_file.RESTORING / restoring.DOWNLOADS

        with closing(Inquiry(facts, report, join_ray(facts, undo, report))) as inquiry:
            if inquiry.session is not None:
                supervisors.Watch(options.name, factories, report).settle()
            inquiry.gather()
            start = accepted(_decide(inquiry, downloads, report))
            for line in wording.notes_of(start):
                report(line)
            if options.is_command and len(nodes := gathering.nodes_of(inquiry.session)) > 1:
                report(cut_tolerance.note(nodes))
            if start.action.was_running:
                acted = _use_running(inquiry, start, record)
            else:
                acted = _start_supervisor(inquiry, start, record, factories, undo, report)
        undo.pop_all()
        return Launched(acted.outcome, lock, acted.session, acted.supervisor, acted.record)


def dry_run(options: LaunchOptions, report: Reporter, previous: Running | None = None) -> Decision:
    """What `launch` would decide. It writes only temporary files. Raises like `launch` for invalid options,
    and for a Ray that cannot be used."""
    facts = first_facts(options)
    facts = facts._replace(running=previous or gathering.previous_launch(options.name), is_dry_run=True)
    with ExitStack() as undo, tempfile.TemporaryDirectory(prefix="etcray-dry-run-") as downloads:
        try:
            state_file.check_available(facts.directory)
            claiming.refuse_if_claimed(facts)
            with closing(Inquiry(facts, report, join_ray(facts, undo, report))) as inquiry:
                inquiry.gather()
                return _decide(inquiry, Path(downloads), report)
        except (ClusterRunningError, OptionsError, DataDirectoryError) as error:
            return Refuse(reasons.FailedCheck(error))


def _decide(inquiry: Inquiry, downloads: Path, report: Reporter) -> Decision:
    decision = inquiry.decide()
    if not isinstance(decision, Start) or decision.action.was_running:
        return decision
    return preflight.completed(
        inquiry.facts, decision, gathering.nodes_of(inquiry.session), downloads, report
    )


def checked(options: LaunchOptions, directory: Path) -> tuple[ClusterSpec | None, ClusterSpec]:
    """Check the options against this machine's files alone, for `config show`. Returns the stored spec, if
    any, and that of a new cluster. Raises OptionsError or DataDirectoryError."""
    facts = gathering.of_options(options, directory)
    if gathering.joins_ray(options):  # other nodes may have the cluster
        facts = gathering.with_own_file(facts)
    else:
        facts = gathering.with_disks(facts, inventory.machines([]))
    if facts.disks.stored is not None or not (gathering.joins_ray(options) or options.auto_restore):
        accepted(deciding.decide(facts))
    in_force(facts.disks.stored or facts.new, options, directory)
    return facts.disks.stored, facts.new


def accepted(decision: Decision) -> Start:
    """Raises the error of a refusal."""
    if isinstance(decision, Start):
        return decision
    if isinstance(decision, Refuse):
        raise wording.error_for(decision.reason)
    raise NotReadyError(f"still {wording.of_delay(decision.reason)}")


def first_facts(options: LaunchOptions) -> Facts:
    check_platform()
    check_options(options)
    environments.parse(options.runtime_env)
    return gathering.of_options(options, persistent_path(options.data_dir) / options.name)


# --- acting -----------------------------------------------------------------------------------


class _Acted(NamedTuple):
    outcome: Outcome
    session: RaySession
    supervisor: Any
    record: RunRecord


def _use_running(inquiry: Inquiry, start: Start, record: RunRecord) -> _Acted:
    running, session = inquiry.facts.running.spec, inquiry.session
    assert running is not None, "its supervisor did not answer"
    assert session is not None, "a supervisor was found without Ray"
    if start.action is Action.CONNECT:
        claiming.put_back(inquiry.facts)
    else:
        record = claiming.record_ray(record, session)
    has_changes = any(changes(running, start.spec))
    outcome = Outcome(start.action, wording.of_basis(start.reason), has_settings_to_change=has_changes)
    return _Acted(outcome, session, find_supervisor(running.name), record)


def _start_supervisor(
    inquiry: Inquiry, start: Start, record: RunRecord, factories: Factories, undo: ExitStack, report: Reporter
) -> _Acted:
    if start.options.has_past:
        record = msgspec.structs.replace(record, restored=deciding.restore_key(start.options, start.spec))
        run_file.write(record)
    spec, session, summary = preparing.prepare(inquiry.facts, start, inquiry.session, undo, report)
    record = claiming.record_ray(record, session)
    supervisor = create_supervisor(spec, factories)
    if inquiry.has_requested_nodes:  # they are idle until the supervisor has started the members
        undo.callback(ray_runtime.end_actor, supervisor)
        ray_runtime.wait_for([supervisor.spec.remote()], ray_runtime.STATUS_SECONDS)
    return _Acted(Outcome(start.action, summary), session, supervisor, record)


def create_supervisor(spec: ClusterSpec, factories: Factories) -> Any:
    """Creates the supervisor on this node, which has the state file."""
    add_to_failure_log(time.time(), "launcher", LAUNCHED, {"cluster": spec.name})
    return supervisors.create(spec.name, encode_spec(spec), factories)
