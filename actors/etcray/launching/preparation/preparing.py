"""Puts the data and the state file of a decided start in place, and starts Ray unless one was joined."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import NamedTuple

from etcray.config.option_table import LaunchOptions
from etcray.config.options import restore_source
from etcray.launching.decisions import Start
from etcray.launching.facts import Action, Facts
from etcray.launching.inspection.gathering import nodes_of
from etcray.launching.preparation import auto_restore, preflight, restoring
from etcray.launching.rules import wording
from etcray.protocol.spec import ClusterSpec
from etcray.runtime import (
    identity,
    inventory,
    ray_connection,
    ray_directory,
    ray_protection,
    ray_runtime,
    state_file,
)
from etcray.runtime.ray_connection import RaySession

Reporter = Callable[[str], None]


class Prepared(NamedTuple):
    spec: ClusterSpec
    session: RaySession
    summary: str


def prepare(
    facts: Facts, start: Start, session: RaySession | None, undo: ExitStack, report: Reporter
) -> Prepared:
    """A restore is staged before Ray starts and moved in afterwards, so that a failure of either leaves no
    cluster behind."""
    spec, options, directory = start.spec, start.options, facts.directory
    arrange(facts, inventory.machines(nodes_of(session)))
    if options.has_past:
        spec = restoring.restore(restore_source(options), spec, directory, report, options, start.backup)
    if session is None:
        session = _start_ray(options, undo, report)
        spec = preflight.with_gateways(spec, [], options.placed_gateways)  # Ray may have taken a free port
    if kept := state_file.keep_damaged(directory):
        report(f"warning: {state_file.FILE_NAME} is damaged: using a member's copy, and keeping {kept}")

    summary = wording.of_basis(start.reason)
    if options.has_past:
        restoring.move_in(spec, directory)
    elif start.action is Action.RESTORE:
        spec = auto_restore.restore(spec, directory, nodes_of(session), options, report)
        summary = f"restored the newest backup; this cluster supersedes {spec.ancestors[-1].cluster_id}"
    elif start.action is Action.CREATE and options.auto_restore:
        spec = auto_restore.create(spec)
        summary = "created a new cluster: there is no data and no backup"
    state_file.save(directory, spec)

    if options.auto_restore:
        report(f"auto-restore: {summary}")
    for line in ray_protection.notes(session, has_client_tls=spec.client_tls is not None):
        report(line)
    for line in ray_protection.start_notes(spec):
        report(line)
    report(f"starting {_actors_of(spec)}")
    return Prepared(spec, session, summary)


def arrange(facts: Facts, machines: inventory.Nodes) -> None:
    """Leave only the chosen cluster's data in its directory. Raises DataDirectoryError."""
    if isinstance(choice := facts.disks.choice, identity.Open):
        for other in choice.others:
            inventory.set_aside(facts.directory, other, machines)
        inventory.bring_back(facts.directory, choice.cluster, machines)


def _start_ray(options: LaunchOptions, undo: ExitStack, report: Reporter) -> RaySession:
    for line in (*ray_directory.warnings(), "starting Ray on this machine"):
        report(line)
    session = ray_connection.start_own(dashboard=options.dashboard)
    undo.callback(ray_connection.leave, session)
    if options.is_command:
        ray_runtime.omit_library_serializers()
    return session


def _actors_of(spec: ClusterSpec) -> str:
    members = "1 member" if len(spec.members) == 1 else f"{len(spec.members)} members"
    gateways = "1 gateway" if len(spec.gateways) == 1 else f"{len(spec.gateways)} gateways"
    history = "" if spec.history is None else ", and the history"
    return f"{members}, {gateways}{history}"
