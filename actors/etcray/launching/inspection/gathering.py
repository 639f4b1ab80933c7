"""Gathers the facts of a start: what still runs, what the nodes' disks have, and what the backups have.

It moves and creates nothing. Storage modules are imported inside the functions, because they load DuckDB and
Arrow, which a start without backups does not need.
"""

from __future__ import annotations

import os
import secrets
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from etcray.config.option_table import NODES_DEFAULT, LaunchOptions
from etcray.config.options import merged, restore_source
from etcray.config.restore_options import DRILLS, BackupMoment
from etcray.errors import OptionsError
from etcray.launching.facts import Disks, Facts, Neighbour, Running
from etcray.launching.finding import find_supervisor, supported_status
from etcray.launching.rules import deciding
from etcray.protocol.spec import (
    ClusterSpec,
    as_founders,
    cluster_directory,
    compose_members,
    decode_spec,
    derive_cluster_id,
)
from etcray.runtime import identity, inventory, ray_connection, ray_runtime, run_file, state_file
from etcray.runtime.inventory import HERE, Nodes
from etcray.support.disk_thread import DiskThread
from etcray.support.job_paths import is_object_url, location_to_read, persistent_location, to_read
from etcray.support.quantities import OFF
from etcray.support.tick_clock import wall_ms
from etcray_storage.errors import DataDirectoryError, OperatingError
from etcray_storage.files.data_directory import read_identity
from etcray_storage.protocol import versions
from etcray_storage.protocol.types import MemberId
from etcray_storage.recency import Recency, furthest

if TYPE_CHECKING:
    from etcray_storage.backup.overview import Overview

SHARE_SECONDS: Final = 30.0
"""How long a start waits for a backup directory. A network share that is down may hang."""
READ_SECONDS: Final = 600.0
"""How long the other machines may take to read their members' directories."""
WATCH_SECONDS: Final = 2.5
"""The pause between two looks at a backup location whose owner may still run."""


def joins_ray(options: LaunchOptions) -> bool:
    return bool(options.address) or ray_connection.is_connected()


def nodes_of(session: ray_connection.RaySession | None) -> list[dict[str, Any]]:
    """The nodes of a joined Ray, this one first."""
    return [] if session is None or session.is_own else ray_runtime.nodes_from_here()


def location_of(spec: ClusterSpec) -> str:
    """The location of the cluster's scheduled backups; empty if it has none."""
    return spec.history.backups.directory if spec.history and spec.history.backups else ""


def of_options(options: LaunchOptions, directory: Path) -> Facts:
    token = secrets.token_hex(16)
    # On one machine, more members would not protect a copy, and its source has the data anyway.
    pins = [None] * (options.nodes or (1 if options.follow and not joins_ray(options) else NODES_DEFAULT))
    members = compose_members(options.name, token, str(directory), pins)
    new = ClusterSpec(
        name=options.name,
        token=token,
        cluster_id=derive_cluster_id(options.name, token),
        founders=as_founders(members),
        members=members,
        gateways=(),
        founding_version=versions.NEWEST,
    )
    return Facts(options, directory, new, is_name_from_etcd=options.name == os.environ.get("ETCD_NAME"))


def previous_launch(name: str) -> Running:
    if (record := run_file.read(name)) is None:
        return Running()
    is_closed = record.process_id == os.getpid() and not record.ray_directory
    return Running(record, record.launcher_lives and not is_closed)


def with_supervisor(facts: Facts) -> Facts:
    """Needs a connection to Ray. Raises ClusterRunningError if the cluster runs a release that is too old."""
    running = Running(facts.running.record)
    if (supervisor := find_supervisor(facts.options.name)) is not None:
        # A supervisor of 6536c051 lacks the method `is_stopping`, and a call of it would kill that actor.
        call = supervisor.__ray_call__.remote(
            lambda actor: (actor.spec(), actor._stopping.is_set(), actor.status())
        )
        running = running._replace(has_supervisor=True)
        for spec, is_stopping, status in ray_runtime.wait_for([call], ray_runtime.STATUS_SECONDS):
            supported_status(facts.options.name, status)
            running = running._replace(spec=decode_spec(spec), is_stopping=is_stopping)
    return facts._replace(running=running)


def with_survivors(facts: Facts) -> Facts:
    """Asks the stored cluster's gateways. Call it only if the connected Ray has none of its members."""
    from etcray.launching import survivors  # imports the client, which the supervisor does not need

    stored, running = facts.disks.stored, facts.running
    if stored is None or not any(member.pin for member in stored.members):
        return facts  # nothing outlives a Ray of its own
    if left := survivors.find(stored, running.record.endpoints if running.record else ()):
        running = running._replace(outside=left.summary, outside_has_quorum=left.has_quorum)
    return facts._replace(running=running)


def with_own_file(facts: Facts) -> Facts:
    """Reads this machine's state file, which has to do until the other nodes can be read."""
    with suppress(state_file.DamagedFileError, state_file.SeveralClustersError):
        stored = state_file.load(facts.directory, facts.options.name)
        if stored is not None and facts.options.cluster_id in (None, f"{stored.cluster_id:x}"):
            return facts._replace(disks=Disks(stored=stored))
    return facts


def with_disks(facts: Facts, nodes: Nodes) -> Facts:
    """Raises DataDirectoryError for files that cannot be used."""
    options, directory = facts.options, facts.directory
    entries, unanswered = inventory.take(directory, nodes)
    if not any(entry.record for entry in entries):
        state_file.load(directory, options.name)  # raises the best error for local damage
    with suppress(state_file.DamagedFileError):  # a newer format does not give way to a copy
        state_file.read(directory)
    choice = identity.decide(entries, unanswered=unanswered, selected=options.cluster_id)
    disks = Disks(choice, searched=", ".join(nodes.values()))
    listed: tuple[identity.Found, ...] = ()
    if isinstance(choice, identity.Open):
        unanswered.pop(HERE, None)
        stored = _load(choice.cluster, facts, nodes)
        disks = disks._replace(stored=stored, original=_original_of(directory, stored))
        listed = choice.others
    elif isinstance(choice, identity.Refuse):
        listed = choice.clusters
    elif not options.has_past:
        state_file.refuse_etcds(directory.parent)
        disks = disks._replace(neighbours=_neighbours(directory.parent, nodes))
    lines = zip((one.cluster_id for one in listed), inventory.describe(directory, listed, nodes), strict=True)
    unread = tuple(f"{nodes[node]}: {problem}" for node, problem in unanswered.items())
    return facts._replace(disks=disks._replace(descriptions=dict(lines), unread=unread))


def _load(cluster: identity.Found, facts: Facts, nodes: Nodes) -> ClusterSpec:
    """Loads the newest copy, because the membership may have changed while this machine was down."""
    in_use = [one for one in cluster.entries if state_file.ASIDE not in Path(one.path).name]
    copies = sorted((one for one in in_use if one.record), key=lambda one: one.node != HERE)
    if not copies:
        raise DataDirectoryError(f"only replaced members in {facts.directory} have a {state_file.FILE_NAME}")
    node, path = max(copies, key=lambda one: one.record.age if one.record else ())[:2]
    answer = inventory.run(state_file.load_copy, {node: (facts.directory, path, facts.options.name)})[node]
    if not isinstance(answer, ClusterSpec):
        problem = ray_runtime.problem_of(answer)
        raise DataDirectoryError(f"cannot read the newest {state_file.FILE_NAME} on {nodes[node]}: {problem}")
    return msgspec.structs.replace(answer, withholds_secrets=answer.is_ray_readable)


def _original_of(directory: Path, stored: ClusterSpec) -> Path | None:
    """A state file names the directory in which its cluster last ran, until the next start rewrites it."""
    with suppress(DataDirectoryError, OSError):
        if (written := state_file.read(directory)) is not None:
            last = Path(cluster_directory(written))
            if state_file.is_copy_of(directory, last, stored.cluster_id):
                return last
    return None


def _neighbours(data: Path, nodes: Nodes) -> tuple[Neighbour, ...]:
    answers = inventory.run(_clusters_in, dict.fromkeys(nodes, (data,))).values()
    found = [one for answer in answers if isinstance(answer, list) for one in answer]
    has_ray = ray_connection.is_connected()
    running = {one.name for one in found if one.is_running or (has_ray and find_supervisor(one.name))}
    return tuple(one._replace(is_running=one.name in running) for one in found)


def _clusters_in(data: Path) -> list[Neighbour]:
    """Finds clusters by their state files, or their members' copies of them: in the data directory, one level
    below it, and at the directory itself if that is a cluster's."""
    found: dict[Path, Neighbour] = {}
    for levels in ("", "*/", "*/*/"):
        for path in sorted(data.glob(levels + state_file.FILE_NAME)):
            if {data / DRILLS, *found}.isdisjoint(path.parents) and (one := _neighbour(path.parent)):
                found[one.directory] = one
    running = {Path(record.data_directory) for record in run_file.read_all() if record.launcher_lives}
    return [one._replace(is_running=one.directory in running) for one in found.values()]


def _neighbour(directory: Path) -> Neighbour | None:
    try:
        spec = state_file.read(directory)
    except DataDirectoryError:  # damaged, or another program's file of that name
        is_ours = os.path.exists(directory / state_file.LOCK_NAME)
        return Neighbour(directory.name, directory, None) if is_ours else None
    if spec is None:
        return None
    ports = {gateway.port for gateway in (*spec.gateways, spec.gateway_plan) if gateway is not None}
    is_copy = directory.parent.name == spec.name != directory.name
    return Neighbour(spec.name, directory.parent if is_copy else directory, frozenset(ports))


def with_backups(facts: Facts) -> Facts:
    options, stored = deciding.applicable(facts), facts.disks.stored
    if stored is not None:
        location, cluster_id = location_of(merged(stored, options, facts.directory)), f"{stored.cluster_id:x}"
        source = "" if location_of(stored) == location else location_of(stored)
    else:
        given, moment, cluster_id = options.backups.directory, restore_source(options), ""
        location = persistent_location(given) if given and given != OFF else ""
        source = location_to_read(moment.directory) if isinstance(moment, BackupMoment) else ""
        if (path := source or os.fspath(options.from_snapshot or "")) and not is_object_url(path):
            _check_kind(to_read(path), is_backup=bool(source))
    if not location and not source:
        return facts
    backups, read = (_overview_of(one, cluster_id) if one else None for one in (location, source))
    return _with_writer_of_backups(facts._replace(backups=backups, source=read, now_ms=wall_ms()))


def _overview_of(location: str, cluster_id: str) -> Overview:
    """A share that is down is a problem of the overview. An object store has time limits of its own."""
    from etcray_storage.backup.overview import Overview, overview_of

    if is_object_url(location):
        return overview_of(location, cluster_id)
    read = DiskThread().submit(partial(overview_of, location, cluster_id), SHARE_SECONDS)
    if not read.done():
        return Overview(location, problem=f"{location} has not responded for {SHARE_SECONDS:.0f} s")
    try:
        return read.result()
    except OSError as error:
        return Overview(location, problem=f"cannot read {location}: {error.strerror}")


def _with_writer_of_backups(facts: Facts) -> Facts:
    """After a copy's first start, and on another machine, only the heartbeat in the backups names its
    original. A recovery gathers copies on purpose."""
    stored, beat = facts.disks.stored, facts.backups.heartbeat if facts.backups else None
    if stored is None or beat is None or not beat.directory:
        return facts
    if state_file.is_copy_of(facts.directory, Path(beat.directory), stored.cluster_id):
        return facts._replace(disks=facts.disks._replace(original=Path(beat.directory)))
    if beat.host != os.uname().nodename and not facts.is_recovery:
        voters = [facts.directory / member.name for member in stored.members if not member.is_replica]
        if 2 * sum(map(_is_copied, voters)) > len(voters):
            return facts._replace(disks=facts.disks._replace(original=f"{beat.directory} on {beat.host}"))
    return facts


def _is_copied(member: Path) -> bool:
    """Whether the member last ran in another directory. A disk that has moved keeps its inode numbers."""
    with suppress(OSError, OperatingError):
        if (found := read_identity(member)) is not None and found.inodes:
            return found.inodes[0] != member.stat().st_ino
    return False


def _check_kind(path: Path, *, is_backup: bool) -> None:
    """Raises OptionsError if the path belongs to the other option, or is an etcd's data directory."""
    if is_backup and path.is_file():
        raise OptionsError(f"--from-backup takes a directory; for the file {path} use --from-snapshot")
    if not is_backup and (path / state_file.ETCDS).is_file():
        raise OptionsError(f"--from-snapshot takes a file: {path / state_file.ETCDS}")
    if not is_backup and any(path.glob("backup-*.json")):
        raise OptionsError(f"--from-snapshot takes a file; for the backups in {path} use --from-backup")


def with_recency(facts: Facts, nodes: Nodes) -> Facts:
    """Reads the members' directories, if there are backups to compare them with."""
    spec, choice = facts.disks.stored, facts.disks.choice
    newest = [one.newest for one in (facts.backups, facts.source) if one and one.newest]
    own = [one.recency for one in newest if spec and one.cluster_id == f"{spec.cluster_id:x}"]
    if spec is None or not own or not isinstance(choice, identity.Open):
        return facts
    paths, enough = sorted({facts.directory / one.path for one in choice.cluster.entries}), furthest(own)
    reached, heartbeat_ms = _read_machine(spec, paths, enough, facts.is_dry_run)
    is_behind = bool(furthest(reached.values()).lacks(enough))
    beat = facts.backups.heartbeat if facts.backups else None
    if len(nodes) > 1 and (is_behind or (beat and not beat.is_last and beat.time_ms > heartbeat_ms)):
        public = msgspec.structs.replace(spec, token="", authority=None, withholds_secrets=False)
        call = public, paths, enough if is_behind else Recency(), facts.is_dry_run
        tasks = {
            node: ray_runtime.run_on(node, _read_machine, *call, is_last=True)
            for node in nodes
            if node != HERE
        }
        for answer in ray_runtime.outcomes(tasks, READ_SECONDS).values():
            if not isinstance(answer, Exception):
                reached |= {id: furthest([one, reached.get(id, one)]) for id, one in answer[0].items()}
                heartbeat_ms = max(heartbeat_ms, answer[1])
    voters = {member.id for member in spec.members if not member.is_replica}
    disks = facts.disks._replace(recency=furthest(reached.values()), heartbeat_ms=heartbeat_ms)
    return facts._replace(disks=disks._replace(has_majority=2 * len(voters & reached.keys()) > len(voters)))


def _read_machine(
    spec: ClusterSpec, paths: list[Path], enough: Recency, is_dry_run: bool = False
) -> tuple[dict[MemberId, Recency], int]:
    from etcray.member.recovery import founders_of
    from etcray_storage.backup.heartbeat import last_sent_ms
    from etcray_storage.recovery import lost_quorum

    least = {member.id: member.minimum.incarnation for member in spec.members}
    reached = lost_quorum.recency_in(
        paths, spec.cluster_id, least, founders_of(spec), enough, is_read_only=is_dry_run
    )
    return reached, last_sent_ms(paths)


def after_watching(facts: Facts, doing: str) -> Facts:
    """Pause, and read the backup location again for a sign of life. Raises DataDirectoryError."""
    time.sleep(WATCH_SECONDS)
    later = with_backups(facts)
    if later.backups is not None and later.backups.problem:
        raise DataDirectoryError(f"failed while {doing}: {later.backups.problem}")
    return later._replace(
        watched_seconds=facts.watched_seconds + WATCH_SECONDS, has_seen_life=later.backups != facts.backups
    )
