"""Starts a cluster: checks the options and creates the supervisor, which keeps the cluster running.

Every check runs before any actor starts. The steps are, in order: the platform, the options, the directory
and its lock, the stored cluster, other data next to it, a run record of the same name, the ports, Ray, the
name in that Ray, surviving members, the nodes' software, the state file and the supervisor. When a step
fails, the earlier ones are undone.

The state file stores the cluster's name, token, members and placement. A later launch restarts that cluster,
and refuses options that contradict it; only the gateways are planned again. In a multi-node Ray, every node
may have a copy of the file. The newest is used, so a cold start needs no particular node. `selecting` checks
that the copy belongs to the right cluster.
"""

from __future__ import annotations

import os
import secrets
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.config import client_auth, client_tls, transports
from etcray.config.gateways import (
    check_extra_addresses,
    check_ports,
    parse_client_urls,
    parse_listen,
    plan_gateways,
)
from etcray.config.gateways import notes as gateway_notes
from etcray.config.option_table import NODES_DEFAULT, LaunchOptions
from etcray.config.options import (
    check_against_stored,
    check_options,
    in_force,
    notes,
    placement_of,
    restore_options,
    restore_source,
)
from etcray.config.settings import changes, encode_changes
from etcray.errors import ClusterRunningError
from etcray.launching import (
    auto_restore,
    environments,
    existing_data,
    outdated_data,
    restoring,
    selecting,
)
from etcray.launching.awaiting_nodes import awaited_nodes
from etcray.launching.finding import refuse_older_release
from etcray.launching.platforms import check_platform
from etcray.protocol.spec import (
    ClusterSpec,
    GatewaySpec,
    NodePin,
    compose_members,
    decode_spec,
    derive_cluster_id,
    encode_spec,
    gateway_actor_name,
    supervisor_actor_name,
)
from etcray.protocol.tuning import WRITTEN_WARNING, Durability
from etcray.runtime import (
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
from etcray.support.job_paths import persistent_path
from etcray.support.periodic import Periodic
from etcray.support.processes import boot_id, process_started, wait_until_gone
from etcray_storage import versions

SUPERVISOR_CONCURRENCY: Final = 16
COPIES_SECONDS: Final = 30.0
"""How long other machines may take to list their data directories."""
RECORD_SECONDS: Final = 2.0
"""A deleted run record is rewritten within this time."""


ORPHAN_SECONDS_MAX: Final = 15.0
"""How long to wait for the processes of a killed launcher to exit."""

_launching: Final = threading.Lock()
"""Serializes launches, so that two threads do not both find a port or a name free."""


@dataclass(slots=True)
class Launched:
    """The resources that the launching process holds until the cluster stops."""

    spec: ClusterSpec
    directory: Path
    lock: state_file.LaunchLock
    session: RaySession
    supervisor: Any
    record: RunRecord
    _keeping_record: Periodic = field(init=False)

    def __post_init__(self) -> None:
        place = run_file.run_directory()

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
        run_file.remove(self.spec.name)
        self.lock.release()


Factories = tuple[Callable[[], type[Any]], Callable[[], type[Any]], Callable[[], type[Any]]]
"""Functions that return the actor classes of members, gateways and the history."""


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
    report: Callable[[str], None] = lambda step: None,
    factories: Factories = FACTORIES,
) -> Launched:
    """Start the cluster's supervisor, without waiting for the cluster to be ready.

    `report` is called with each slow step. Raises ClusterError or DataDirectoryError."""
    from etcray.launching import survivors  # imports the client, and the supervisor imports this module

    check_platform()
    check_options(options)
    environments.parse(options.runtime_env)
    directory = persistent_path(options.data_dir) / options.name
    state_file.make_directory(directory)
    with _launching, ExitStack() as undo:
        lock = state_file.LaunchLock(directory)
        undo.callback(lock.release)
        restoring.clear(directory)
        before = check_run_record(options.name, directory, report)
        is_alone = not options.address and not ray_connection.is_connected()
        if is_alone:  # refuses before Ray starts
            selecting.select(options, directory, inventory.machines([]), report)
        stored, new = checked(options, directory)
        if is_alone:
            _with_gateways(in_force(stored or new, options, directory), [])  # fails before Ray starts
            environments.refuse_in_own_ray(options)
        if options.has_past:
            undo.callback(restoring.clear, directory)
            new = restoring.restore(restore_source(options), new, directory, report, restore_options(options))
        record = new_record(options, directory)
        run_file.write(record)
        if before is None:
            undo.callback(run_file.remove, options.name)
        else:
            undo.callback(run_file.write, before)
        with survivors.named_in_errors(stored, () if before is None else before.endpoints):
            session = _open_session(options, report)
        undo.callback(ray_connection.leave, session)
        if options.is_command:
            ray_runtime.omit_library_serializers()
        refuse_older_release(options.name)
        if stored is not None and (supervisor := _abandoned(stored, before, record, session)) is not None:
            report(f"warning: taking over {stored.name!r}, which still runs; it keeps its options")
            record = msgspec.structs.replace(record, ray_address=session.address)
            run_file.write(record)
            launched = Launched(stored, directory, lock, session, supervisor, record)
        else:
            with _prepared_nodes(options, stored, new, session, before, report) as are_requested:
                launched = _start(options, stored, new, directory, lock, session, record, report, factories)
                if are_requested:  # the nodes are idle until the supervisor has started the members
                    undo.callback(ray_runtime.end_actor, launched.supervisor)
                    ray_runtime.wait_for([launched.supervisor.spec.remote()], ray_runtime.STATUS_SECONDS)
        undo.pop_all()
        return launched


def new_record(options: LaunchOptions, directory: Path) -> RunRecord:
    return RunRecord(
        name=options.name,
        data_directory=str(directory),
        process_id=os.getpid(),
        process_started=process_started(os.getpid()),
        is_command=options.is_command,
        boot_id=boot_id(),
    )


def checked(options: LaunchOptions, directory: Path) -> tuple[ClusterSpec | None, ClusterSpec]:
    """Returns the stored spec, if any, and the spec of a new cluster. Raises OptionsError if the options
    conflict with the stored data, or DataDirectoryError."""
    try:
        stored = state_file.load(directory, options.name)
    except (state_file.DamagedFileError, state_file.SeveralClustersError):
        if not (options.address or ray_connection.is_connected()) or options.has_past:
            raise
        stored = None  # `selecting` decides, once it has read the other nodes
    if stored is not None and options.cluster_id not in (None, f"{stored.cluster_id:x}"):
        stored = None
    if stored is not None:
        check_against_stored(options, stored)
    elif not options.has_past:
        state_file.refuse_etcds(directory.parent)
        if options.address is None:  # in a joined Ray, other nodes may have this cluster
            existing_data.check_new(options, directory.parent, existing_data.found_in(directory.parent))
    new = _new_spec(options, directory)
    in_force(stored or new, options, directory)
    return stored, new


def _open_session(options: LaunchOptions, report: Callable[[str], None]) -> RaySession:
    if options.address is not None or ray_connection.is_connected():
        report(f"joining Ray at {options.address or 'the address of this program'}")
        return ray_connection.join(options.address or "auto", for_new_cluster=True)
    for line in (*ray_directory.warnings(), "starting Ray on this machine"):
        report(line)
    return ray_connection.start_own(dashboard=options.dashboard)


def _abandoned(stored: ClusterSpec, before: RunRecord | None, now: RunRecord, session: RaySession) -> Any:
    """The cluster's supervisor if it outlived an `etcray up` on this machine, as after a restart of a head
    with GCS fault tolerance; otherwise None. `check_run_record` has verified that the command exited."""
    if session.is_own or before is None or not (before.is_command and now.is_command):
        return None
    supervisor = find_supervisor(stored.name) if before.data_directory == now.data_directory else None
    asked = [] if supervisor is None else [supervisor.spec.remote()]
    running = map(decode_spec, ray_runtime.wait_for(asked, ray_runtime.STATUS_SECONDS))
    return supervisor if any(spec.cluster_id == stored.cluster_id for spec in running) else None


@contextmanager
def _prepared_nodes(
    options: LaunchOptions,
    stored: ClusterSpec | None,
    new: ClusterSpec,
    session: RaySession,
    before: RunRecord | None,
    report: Callable[[str], None],
) -> Iterator[bool]:
    """Wait for the nodes of a joined Ray, and use the runtime environment in which they can run etcray.
    Yields whether the block keeps nodes that were requested from an autoscaler."""
    if session.is_own:
        environments.refuse_in_own_ray(options)
        if options.wait_for_nodes is not None:
            report("warning: --wait-for-nodes has no effect without --address")
        yield False
        return
    _refuse_running(options.name)
    if stored is not None:
        from etcray.launching import survivors

        survivors.check(stored, () if before is None else before.endpoints, report)
    spec = stored or new
    words = placement_of(spec.placement, options).members_on
    with (
        awaited_nodes(options.name, options.wait_for_nodes, spec.nodes, words, report) as are_requested,
        ray_runtime.using(environments.prepare(options, spec.placement, report)),
    ):
        yield are_requested


def _refuse_running(name: str) -> None:
    if find_supervisor(name) is not None:
        raise ClusterRunningError(
            f"a cluster named {name!r} is already running in this Ray. Use another --name, "
            f"or `etcray down --name {name}` first"
        )


def _start(
    options: LaunchOptions,
    stored: ClusterSpec | None,
    new: ClusterSpec,
    directory: Path,
    lock: state_file.LaunchLock,
    session: RaySession,
    record: RunRecord,
    report: Callable[[str], None],
    factories: Factories,
) -> Launched:
    nodes = [] if session.is_own else ray_runtime.nodes_from_here()
    _refuse_running(options.name)
    stored = selecting.select(options, directory, inventory.machines(nodes), report)
    if stored is not None:
        check_against_stored(options, stored)
    is_restored = stored is None and options.auto_restore and auto_restore.should_restore(options)
    if is_restored:
        new = restoring.founded_by_first(new)
    elif stored is None and not options.has_past:
        _check_empty_start(options, directory, nodes, report)
    placement = placement_of((stored or new).placement, options)
    spec = stored or place_members(new, nodes, placement, first_is_here=options.has_past)
    spec = transports.kept_private(in_force(spec, options, directory), options.transport, session, report)
    # Gateways that have outlived their supervisor hold their ports, and are taken over.
    are_running = bool(nodes and ray_runtime.actor_names(gateway_actor_name(spec.name, "")))
    spec = msgspec.structs.replace(
        _with_gateways(spec, nodes, options.placed_gateways, are_running=are_running),
        authority=client_tls.authority_for(spec),
        founders=spec.first_members,
        version=spec.version + 1,
        launch_id=secrets.token_hex(8),
        launch_options=encode_changes(options, spec),
    )
    if kept := state_file.keep_damaged(directory):
        report(f"warning: {state_file.FILE_NAME} is damaged: using a member's copy, and keeping {kept}")
    if options.has_past:
        auto_restore.check_restored(spec, report)
        restoring.move_in(spec, directory)
    elif is_restored:
        spec = auto_restore.restore(spec, directory, nodes, restore_options(options), report)
    elif options.auto_restore and stored is None:
        spec = auto_restore.create(spec, report)
    elif stored is not None:
        outdated_data.check(spec, directory, nodes, report)
        if options.auto_restore:
            report(f"auto-restore: using the data in {directory}")
    state_file.save(directory, spec)
    record = msgspec.structs.replace(
        record,
        ray_address=session.address,
        ray_directory=session.directory,
        token_path=session.token_path,
    )
    run_file.write(record)
    history_too = ", and the history" if spec.history is not None else ""
    members = f"{len(spec.members)} member{'s' * (len(spec.members) != 1)}"
    gateways = f"{len(spec.gateways)} gateway{'s' * (len(spec.gateways) != 1)}"
    if spec.tuning.durability is Durability.WRITTEN:
        report(WRITTEN_WARNING)
    for line in changes(stored, spec) if stored is not None else ():
        report(line)
    for line in (
        *notes(spec, options),
        *gateway_notes(spec),
        *client_tls.notes(spec, options.client_tls),
        *client_auth.notes(spec),
        *ray_protection.notes(session, has_client_tls=spec.client_tls is not None),
    ):
        report(line)
    report(f"starting {members}, {gateways}{history_too}")
    supervisor = create_supervisor(spec, factories)
    return Launched(spec, directory, lock, session, supervisor, record)


def _with_gateways(
    spec: ClusterSpec,
    nodes: list[dict[str, Any]],
    placed: tuple[GatewaySpec, ...] = (),
    *,
    are_running: bool = False,
) -> ClusterSpec:
    """Plans the gateways and checks this machine's ports. `nodes` are the nodes of a joined Ray, this one
    first. Raises OptionsError or PortInUseError."""
    api = spec.client_api
    host, port = parse_listen(api.listen or None, api.gateways or 1)
    machines = [pin_of(node) for node in suited(nodes, spec.placement.gateways_on)]
    here = pin_of(nodes[0]) if nodes else None
    urls = parse_client_urls(api.advertise_client_urls)
    gateways, plan = (
        (placed, None) if placed else plan_gateways(api.gateways, host, port, urls, here, machines)
    )
    gateways, plan = client_tls.secured(gateways, plan, spec.client_tls)
    spec = msgspec.structs.replace(spec, gateways=gateways, gateway_plan=plan)
    local = [one for one in gateways if here is None or (one.pin and one.pin.address == here.address)]
    if not are_running:
        check_ports(local)
        check_extra_addresses(spec, local)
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
    return ray_runtime.create_actor(Supervisor, arguments, name=name, node=node, options=options)


def find_supervisor(name: str) -> Any:
    """The handle of a cluster's supervisor in the connected Ray, or None."""
    return ray_runtime.find_actor(supervisor_actor_name(name))


def living_nodes() -> list[NodePin]:
    """The machines of the connected Ray, this one first, the others in a fixed order."""
    return [pin_of(node) for node in ray_runtime.nodes_from_here()]


def _other_machines(nodes: list[dict[str, Any]]) -> list[str]:
    """One node ID for each machine, except the first node's machine."""
    return list({pin_of(node): node["NodeID"] for node in nodes if pin_of(node) != pin_of(nodes[0])}.values())


def _check_empty_start(
    options: LaunchOptions, directory: Path, nodes: list[dict[str, Any]], report: Callable[[str], None]
) -> None:
    """Runs `existing_data.check_new` on the data of all machines. Raises OptionsError."""
    data = directory.parent
    tasks = [ray_runtime.run_on(node, existing_data.found_in, data) for node in _other_machines(nodes)]
    answers = [existing_data.found_in(data), *ray_runtime.wait_for(tasks, COPIES_SECONDS)]
    found = [one for answer in answers for one in answer]
    running = {one.name for one in found if one.is_running or find_supervisor(one.name) is not None}
    existing_data.check_new(options, data, [one._replace(is_running=one.name in running) for one in found])
    beside = ", ".join(sorted({one.name for one in found}))
    report(f"new empty cluster in {directory}" + (f", beside the data of {beside}" if beside else ""))


def _new_spec(options: LaunchOptions, directory: Path) -> ClusterSpec:
    token = secrets.token_hex(16)
    # On one machine, more members would not protect a copy, and its source has the data anyway.
    is_lone_copy = options.follow and not options.address and not ray_connection.is_connected()
    pins = [None] * (options.nodes or (1 if is_lone_copy else NODES_DEFAULT))
    new = ClusterSpec(
        name=options.name,
        token=token,
        cluster_id=derive_cluster_id(options.name, token),
        members=compose_members(options.name, token, str(directory), pins),
        gateways=(),
        founding_version=versions.NEWEST,
    )
    return restoring.founded_by_first(new) if options.has_past else new


def check_run_record(name: str, directory: Path | None, report: Callable[[str], None]) -> RunRecord | None:
    """Refuse a name that this user is already running, and clean up after a launcher that was killed.
    Returns the earlier record, which is put back if this launch fails: its cluster may still run in a joined
    Ray, or the record may be needed to find the data after a crash."""
    record = run_file.read(name)
    if record is None:
        return None
    is_in_own_ray = bool(record.ray_directory)
    if record.launcher_lives and (is_in_own_ray or record.process_id != os.getpid()):
        raise ClusterRunningError(
            f"a cluster named {name!r} is already running, launched by process {record.process_id}, with "
            f"its data in {record.data_directory}. Use another --name, or `etcray down --name {name}` first"
        )
    before = Path(record.data_directory)
    if directory not in (before, None) and os.path.exists(before / state_file.FILE_NAME):
        report(f"warning: {name!r} last ran with its data in {before}; to serve that, use {record.options}")
    if is_in_own_ray:  # its workers briefly outlive the launcher, and hold ports and directories
        wait_until_gone(ray_directory.processes_of(record.ray_directory), ORPHAN_SECONDS_MAX)
    ray_directory.remove(record.ray_directory)
    return record
