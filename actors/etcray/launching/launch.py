"""Carries out a start: gathers the facts, asks `deciding`, and acts on the answer.

Without `--address`, all of that precedes the start of Ray, so that a refusal comes at once. When a step
fails, the earlier ones are undone. The last step creates the supervisor, which creates all other actors.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from etcray.config import client_auth, client_tls, gateways, transports
from etcray.config.option_table import LaunchOptions
from etcray.config.options import applied, check_options, in_force, notes, restore_source
from etcray.config.settings import changes, for_launch
from etcray.errors import NotReadyError, OptionsError, RayError
from etcray.launching import auto_restore, deciding, environments, gathering, restoring
from etcray.launching.awaiting_nodes import awaited_nodes
from etcray.launching.facts import Action, Decision, Disks, Facts, Refuse, Running, Start, Wait
from etcray.launching.finding import find_supervisor, refuse_older_release
from etcray.launching.platforms import check_platform
from etcray.protocol.spec import (
    ClusterSpec,
    GatewaySpec,
    encode_spec,
    gateway_actor_name,
    member_actor_name,
    supervisor_actor_name,
)
from etcray.protocol.tuning import WRITTEN_WARNING, Durability
from etcray.runtime import (
    identity,
    inventory,
    ray_connection,
    ray_directory,
    ray_protection,
    ray_runtime,
    run_file,
    state_file,
)
from etcray.runtime.ray_connection import RaySession
from etcray.runtime.run_file import RunRecord
from etcray.supervisor.placement.matching import pin_of, place_members, suited
from etcray.support.event_log import LAUNCHED, add_to_failure_log
from etcray.support.job_paths import persistent_path
from etcray.support.periodic import Periodic
from etcray.support.processes import boot_id, process_started, wait_until_gone

SUPERVISOR_CONCURRENCY: Final = 16
RECORD_SECONDS: Final = 2.0
"""A deleted run record is rewritten within this time."""
ORPHAN_SECONDS_MAX: Final = 15.0
"""How long to wait for the processes of a killed launcher to exit."""

_launching: Final = threading.Lock()
"""Serializes launches, so that two threads do not both find a port or a name free."""


Reporter = Callable[[str], None]


class Outcome(NamedTuple):
    action: Action
    summary: str
    has_turned_history_on: bool = False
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
    state_file.make_directory(directory := facts.directory)
    with _launching, ExitStack() as undo, ExitStack() as held:
        lock = state_file.LaunchLock(directory)
        undo.callback(lock.release)
        restoring.clear(directory)
        undo.callback(restoring.clear, directory)
        facts, record = claim_name(facts, undo, report)
        facts = facts._replace(running=previous or facts.running)
        facts, session, are_requested = _gather(facts, undo, held, report)
        start = accepted(gathering.decide_watching(facts, report))
        for line in start.notes:
            report(line)
        if (running := facts.running.spec) is not None and session is not None:
            outcome = Outcome(start.action, start.reason, False, any(changes(running, start.spec)))
            if start.action is Action.CONNECT:
                put_back(facts)
            else:
                record = _recorded(record, session)
            supervisor = find_supervisor(options.name)
        else:
            if start.options.has_past:
                record = msgspec.structs.replace(record, restored=deciding.restore_key(options, start.spec))
                run_file.write(record)
            spec, outcome, session = _prepare(facts, start, session, undo, report)
            record = _recorded(record, session)
            supervisor = create_supervisor(spec, factories)
            if are_requested:  # the nodes are idle until the supervisor has started the members
                undo.callback(ray_runtime.end_actor, supervisor)
                ray_runtime.wait_for([supervisor.spec.remote()], ray_runtime.STATUS_SECONDS)
        held.close()
        undo.pop_all()
        return Launched(outcome, lock, session, supervisor, record)


def dry_run(options: LaunchOptions, report: Reporter, previous: Running | None = None) -> Decision:
    """What `launch` would decide. Raises like it for facts that cannot be gathered, or a port in use."""
    facts = first_facts(options)._replace(running=previous or gathering.previous_launch(options.name))
    if facts.running.launcher_lives:
        return deciding.decide(facts)
    with ExitStack() as held:
        facts, session, _ = _gather(facts, held, held, report, is_dry_run=True)
        decision = gathering.decide_watching(facts, report)
        if isinstance(decision, Start) and not facts.running.has_supervisor:
            return decision._replace(spec=_placed(facts, decision, session, report))
        return decision


def checked(options: LaunchOptions, directory: Path) -> tuple[ClusterSpec | None, ClusterSpec]:
    """Check the options against this machine's files alone. Returns the stored spec, if any, and that of a
    new cluster. Raises OptionsError or DataDirectoryError."""
    facts = gathering.of_options(options, directory)
    if gathering.joins_ray(options):  # other nodes may have the cluster
        facts = _with_own_file(facts)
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
    raise decision.error if isinstance(decision, Refuse) else NotReadyError(f"still {decision.reason}")


def first_facts(options: LaunchOptions) -> Facts:
    check_platform()
    check_options(options)
    environments.parse(options.runtime_env)
    return gathering.of_options(options, persistent_path(options.data_dir) / options.name)


def claim_name(facts: Facts, undo: ExitStack, report: Reporter) -> tuple[Facts, RunRecord]:
    """Write this launch's run record, after cleaning up behind a launcher that was killed."""
    name, directory = facts.options.name, str(facts.directory)
    facts = facts._replace(running=gathering.previous_launch(name))
    if facts.running.launcher_lives:
        accepted(deciding.decide(facts))
    record = RunRecord(
        name=name,
        data_directory=directory,
        process_id=os.getpid(),
        process_started=process_started(os.getpid()),
        is_command=facts.options.is_command,
        boot_id=boot_id(),
    )
    if (before := facts.running.record) is not None:
        record, last = msgspec.structs.replace(record, restored=before.restored), before.data_directory
        if last != directory and os.path.exists(Path(last, state_file.FILE_NAME)):
            report(f"warning: {name!r} last ran with its data in {last}; to serve that, use {before.options}")
        if before.ray_directory:  # its workers briefly outlive the launcher, and hold ports and directories
            wait_until_gone(ray_directory.processes_of(before.ray_directory), ORPHAN_SECONDS_MAX)
            ray_directory.remove(before.ray_directory)
        elif (last, before.is_command) == (directory, record.is_command):  # its cluster may still run
            record = msgspec.structs.replace(record, ray_address=before.ray_address)
    run_file.write(record)
    undo.callback(put_back, facts)
    return facts, record


def put_back(facts: Facts) -> None:
    """Undo `claim_name`. The earlier record may be needed to find a cluster, or its data after a crash."""
    if facts.running.record is None:
        run_file.remove(facts.options.name)
    else:
        run_file.write(facts.running.record)


def _recorded(record: RunRecord, session: RaySession) -> RunRecord:
    fields = {
        "ray_address": session.address,
        "ray_directory": session.directory,
        "token_path": session.token_path,
    }
    run_file.write(record := msgspec.structs.replace(record, **fields))
    return record


def _nodes(session: RaySession | None) -> list[dict[str, Any]]:
    """The nodes of a joined Ray, this one first."""
    return [] if session is None or session.is_own else ray_runtime.nodes_from_here()


def _with_own_file(facts: Facts) -> Facts:
    with suppress(state_file.DamagedFileError, state_file.SeveralClustersError):
        stored = state_file.load(facts.directory, facts.options.name)
        if stored is not None and facts.options.cluster_id in (None, f"{stored.cluster_id:x}"):
            return facts._replace(disks=Disks(stored=stored))
    return facts


def _gather(
    facts: Facts, undo: ExitStack, held: ExitStack, report: Reporter, *, is_dry_run: bool = False
) -> tuple[Facts, RaySession | None, bool]:
    """Returns the facts, the Ray that was joined for them, and whether `held` keeps nodes that were requested
    from an autoscaler."""
    options, session, are_requested = facts.options, None, False
    if gathering.joins_ray(options):
        session = _join(facts := _with_own_file(facts), undo, report)
        facts = gathering.with_supervisor(facts)
        if isinstance(waiting := deciding.decide(facts), Wait) and not is_dry_run:
            report(waiting.reason)
            if (supervisor := find_supervisor(options.name)) is not None:
                ray_runtime.stop_cluster(supervisor, lambda: False)
            facts = gathering.with_supervisor(facts)
        if facts.running.has_supervisor:
            return facts, session, False
    if nodes := _nodes(session):
        spec = facts.disks.stored or facts.new
        placement = applied(spec.settings, options).placement
        least, words = options.wait_for_nodes, placement.members_on
        if not ray_runtime.actor_names(member_actor_name(options.name, "")):
            facts = gathering.with_survivors(facts)
        missing = max(0, (least or 0) - len(suited(nodes, words)))
        if facts.running.outside_has_quorum or (is_dry_run and missing):
            return facts._replace(missing_nodes=missing), session, False
        if not is_dry_run:
            are_requested = held.enter_context(awaited_nodes(options.name, least, spec.nodes, words, report))
        held.enter_context(ray_runtime.using(environments.prepare(options, placement, report)))
        facts = gathering.with_supervisor(facts) if find_supervisor(options.name) else facts
    else:
        environments.refuse_in_own_ray(options)
        if options.wait_for_nodes is not None:
            report("warning: --wait-for-nodes has no effect without --address")
    machines = inventory.machines(_nodes(session))
    facts = gathering.with_backups(gathering.with_disks(facts, machines))
    return gathering.with_recency(facts, machines), session, are_requested


def _join(facts: Facts, undo: ExitStack, report: Reporter) -> RaySession:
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
    refuse_older_release(facts.options.name)
    return session


def _placed(facts: Facts, start: Start, session: RaySession | None, report: Reporter) -> ClusterSpec:
    """The complete spec of this start. Raises OptionsError or PortInUseError."""
    spec, options, nodes = start.spec, start.options, _nodes(session)
    if start.action is not Action.REOPEN:
        spec = place_members(spec, nodes, spec.placement, first_is_here=options.has_past)
    try:
        spec = in_force(spec, options, facts.directory)
    except OptionsError as error:
        if start.action is not Action.RESTORE:
            raise
        raise OptionsError(
            f"{error}. A restore keeps the original's TLS and tokens: provide their files, or turn them off "
            "with --cert-file off and --auth-token simple"
        ) from error
    spec = restoring.founded_by_first(spec) if start.action is Action.RESTORE else spec
    spec = msgspec.structs.replace(spec, is_ray_readable=transports.is_readable(nodes))
    spec = transports.kept_private(spec, options.transport, report)
    spec = msgspec.structs.replace(
        _with_gateways(spec, nodes, options.placed_gateways),
        authority=client_tls.authority_for(spec),
        founders=spec.first_members,
        version=spec.version + 1,
    )
    return for_launch(facts.disks.stored, spec, options)


def arrange(facts: Facts, machines: inventory.Nodes) -> None:
    """Leave only the chosen cluster's data in its directory. Raises DataDirectoryError."""
    if isinstance(choice := facts.disks.choice, identity.Open):
        for other in choice.others:
            inventory.set_aside(facts.directory, other, machines)
        inventory.bring_back(facts.directory, choice.cluster, machines)


def _prepare(
    facts: Facts, start: Start, session: RaySession | None, undo: ExitStack, report: Reporter
) -> tuple[ClusterSpec, Outcome, RaySession]:
    """Put the cluster's data and its state file in place, and start Ray unless one was joined."""
    options, directory, stored, summary = start.options, facts.directory, facts.disks.stored, start.reason
    spec = _placed(facts, start, session, report)
    arrange(facts, inventory.machines(_nodes(session)))
    if options.has_past:
        spec = restoring.restore(restore_source(options), spec, directory, report, options)
    if session is None:
        for line in (*ray_directory.warnings(), "starting Ray on this machine"):
            report(line)
        session = ray_connection.start_own(dashboard=options.dashboard)
        undo.callback(ray_connection.leave, session)
        if options.is_command:
            ray_runtime.omit_library_serializers()
        spec = _with_gateways(spec, [], options.placed_gateways)  # Ray may have taken a port that was free
    if kept := state_file.keep_damaged(directory):
        report(f"warning: {state_file.FILE_NAME} is damaged: using a member's copy, and keeping {kept}")
    if options.has_past:
        restoring.move_in(spec, directory)
    elif start.action is Action.RESTORE:
        spec = auto_restore.restore(spec, directory, _nodes(session), options, report)
        summary = f"restored the newest backup; this cluster supersedes {spec.ancestors[-1].cluster_id}"
    elif start.action is Action.CREATE and options.auto_restore:
        spec, summary = auto_restore.create(spec), "created a new cluster: there is no data and no backup"
    state_file.save(directory, spec)
    members = f"{len(spec.members)} member{'s' * (len(spec.members) != 1)}"
    served = f"{len(spec.gateways)} gateway{'s' * (len(spec.gateways) != 1)}"
    for line in (
        *[f"auto-restore: {summary}"] * options.auto_restore,
        *[WRITTEN_WARNING] * (spec.tuning.durability is Durability.WRITTEN),
        *notes(spec, options),
        *gateways.notes(spec),
        *client_tls.notes(spec, options.client_tls),
        *client_auth.notes(spec),
        *ray_protection.notes(session, has_client_tls=spec.client_tls is not None),
        f"starting {members}, {served}{', and the history' * (spec.history is not None)}",
    ):
        report(line)
    is_history_new = stored is not None and spec.has_history and not stored.has_history
    return spec, Outcome(start.action, summary, is_history_new), session


def _with_gateways(
    spec: ClusterSpec, nodes: list[dict[str, Any]], placed: tuple[GatewaySpec, ...] = ()
) -> ClusterSpec:
    """Plans the gateways and checks this machine's ports. `nodes` are the nodes of a joined Ray, this one
    first. Raises OptionsError or PortInUseError."""
    here = pin_of(nodes[0]) if nodes else None
    machines = [pin_of(node) for node in suited(nodes, spec.placement.gateways_on)]
    spec = msgspec.structs.replace(spec, gateways=placed, gateway_plan=None)
    spec = gateways.with_gateways(spec, here, machines, planned_for=spec if placed else None)
    # Gateways that have outlived their supervisor hold their ports, and are taken over.
    if not (nodes and ray_runtime.actor_names(gateway_actor_name(spec.name, ""))):
        local = [one for one in spec.gateways if not here or (one.pin and one.pin.address == here.address)]
        gateways.check_ports(local)
        gateways.check_extra_addresses(spec, local)
    return spec


def create_supervisor(spec: ClusterSpec, factories: Factories) -> Any:
    """Creates the supervisor on this node, which has the state file. It moves only if the node dies."""
    from etcray.supervisor.actor import Supervisor

    here = ray_runtime.nodes_from_here()[0]
    node = here["NodeID"]
    options = {
        # Ray ignores a soft node affinity of an actor that requests no resource, and picks a random node.
        "memory": 1 if here["Resources"].get("memory") else None,
        "max_restarts": -1,
        "max_task_retries": -1,
        "max_concurrency": SUPERVISOR_CONCURRENCY,
        "scheduling_strategy": ray_runtime.on_node(node, or_elsewhere=True),
    }
    arguments = (encode_spec(spec), *factories)
    name = supervisor_actor_name(spec.name)
    add_to_failure_log(time.time(), "launcher", LAUNCHED, {"cluster": spec.name})
    return ray_runtime.create_actor(Supervisor, arguments, name=name, node=node, options=options)
