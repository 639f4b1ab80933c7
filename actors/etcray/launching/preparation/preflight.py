"""Completes a decision to start, by the checks that need both its settings and I/O.

It places the members and the gateways, and tries the certificates, the ports and the source of a restore.
It changes no data, and it is the last step that can refuse a start.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from etcray.config import client_auth, client_tls, gateways, transports
from etcray.config.option_table import LaunchOptions
from etcray.config.options import in_force, notes, restore_source
from etcray.config.restore_options import DRILLS, BackupMoment
from etcray.config.settings import for_launch
from etcray.errors import OptionsError, PortInUseError
from etcray.launching import reasons
from etcray.launching.decisions import Refuse, Start
from etcray.launching.facts import Action, Facts
from etcray.launching.inspection.gathering import location_of
from etcray.launching.preparation import restoring
from etcray.launching.preparation.shared_directory import check_shared
from etcray.protocol.spec import ClusterSpec, GatewaySpec, gateway_actor_name
from etcray.protocol.tuning import WRITTEN_WARNING, Durability
from etcray.runtime import inventory, ray_runtime
from etcray.supervisor.placement.matching import pin_of, place_members, suited
from etcray.support.shell import shell_word
from etcray_storage.errors import DataDirectoryError

Reporter = Callable[[str], None]


def completed(
    facts: Facts, start: Start, nodes: list[dict[str, Any]], downloads: Path, report: Reporter
) -> Start | Refuse:
    """`nodes` are those of a joined Ray, this one first. The caller removes `downloads` afterwards."""
    try:
        start = _placed(facts, start, nodes)
        _check_backup_directory(facts, start, nodes)
        if start.action is Action.RESTORE:
            source = restore_source(start.options)
            if source is None:
                source = BackupMoment(location_of(start.spec))
            start = start._replace(backup=restoring.check_source(source, start.options, downloads, report))
    except (OptionsError, PortInUseError, DataDirectoryError) as error:
        is_drill = facts.directory.parent.name == DRILLS
        if isinstance(error, PortInUseError) and is_drill and start.options.listen:
            return Refuse(reasons.DrillPortInUse(start.options.listen))
        return Refuse(reasons.FailedCheck(error))
    return start.noting(*map(reasons.SettingLine, _warnings(start.spec, start.options)))


def _placed(facts: Facts, start: Start, nodes: list[dict[str, Any]]) -> Start:
    spec, options = start.spec, start.options
    if start.action is not Action.REOPEN:
        spec = place_members(spec, nodes, spec.placement)
    if nodes and options.has_past:
        _check_first_is_here(spec, options, nodes[0])
    try:
        spec = in_force(spec, options, facts.directory)
    except OptionsError as error:
        if start.action is not Action.RESTORE:
            raise
        raise OptionsError(
            f"{error}. A restore keeps the original's TLS and tokens: provide their files, or turn them off "
            "with --cert-file off and --auth-token simple"
        ) from error
    if start.action is Action.RESTORE:
        spec = restoring.founded_by_first(spec)
    warnings: list[str] = []
    spec = msgspec.structs.replace(spec, is_ray_readable=transports.is_readable(nodes))
    spec = transports.kept_private(spec, options.transport, warnings.append)
    spec = msgspec.structs.replace(
        with_gateways(spec, nodes, options.placed_gateways),
        authority=client_tls.authority_for(spec),
        version=spec.version + 1,
    )
    spec = for_launch(facts.disks.stored, spec, options)
    return start._replace(spec=spec).noting(*map(reasons.SettingLine, warnings))


def _check_backup_directory(facts: Facts, start: Start, nodes: list[dict[str, Any]]) -> None:
    """A location that is already in use stops no start, because its share may only be down."""
    location, stored = location_of(start.spec), facts.disks.stored
    is_used = (stored and location_of(stored) == location) or (facts.backups and facts.backups.has_manifests)
    if location and not is_used and not facts.is_dry_run:
        pins = {member.pin for member in start.spec.members}
        homes = {one["NodeID"] for one in nodes if pin_of(one) in pins}
        if nodes and nodes[0]["NodeID"] in homes:
            homes.add(inventory.HERE)
        check_shared(location, {id: name for id, name in inventory.machines(nodes).items() if id in homes})


def _check_first_is_here(spec: ClusterSpec, options: LaunchOptions, here: dict[str, Any]) -> None:
    """The files and the credentials of a source that the options name may exist only on this machine."""
    pin, words = pin_of(here), spec.placement.members_on
    if spec.members[0].pin != pin:
        flag = "--from-snapshot" if options.from_backup is None else "--from-backup"
        allowed = shell_word(",".join([*words, pin.name]))
        raise OptionsError(
            f"{flag} restores on this machine, which --members-on excludes. Start on a node that matches "
            f"{' or '.join(words)}, or allow this one with --members-on {allowed}"
        )


def _warnings(spec: ClusterSpec, options: LaunchOptions) -> Iterator[str]:
    if spec.tuning.durability is Durability.WRITTEN:
        yield WRITTEN_WARNING
    yield from notes(spec, options)
    yield from gateways.notes(spec)
    yield from client_tls.notes(spec, options.client_tls)
    yield from client_auth.notes(spec)


def with_gateways(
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
        gateways.check_ports(local, spec.client_api)
        gateways.check_extra_addresses(spec, local)
    return spec
