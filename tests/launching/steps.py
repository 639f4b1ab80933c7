"""Parts of a start, without Ray."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from etcray.config.option_table import LaunchOptions
from etcray.launching import launch
from etcray.launching.decisions import Start
from etcray.launching.facts import Facts
from etcray.launching.inspection import gathering
from etcray.launching.preparation import preparing
from etcray.launching.rules import deciding, wording
from etcray.protocol.spec import ClusterSpec
from etcray.runtime import inventory

LOCAL = inventory.machines([])


def select(
    options: LaunchOptions, directory: Path, nodes: inventory.Nodes, report: Callable[[str], None]
) -> ClusterSpec | None:
    """Decide by the disks, and set other clusters aside. Returns the stored cluster, if any."""
    facts = gathering.with_disks(gathering.of_options(options, directory), nodes)
    for note in wording.notes_of(launch.accepted(deciding.decide(facts))):
        report(note)
    preparing.arrange(facts, nodes)
    return facts.disks.stored


def after_silence(facts: Facts) -> Start:
    """Read the backups, and decide as if their owner had been watched in vain. Raises a refusal."""
    facts = gathering.with_recency(gathering.with_backups(facts), LOCAL)
    return launch.accepted(deciding.decide(facts._replace(watched_seconds=deciding.SILENT_SECONDS)))


def with_stored(spec: ClusterSpec, directory: Path, **disks: object) -> Facts:
    facts = gathering.of_options(LaunchOptions(name=spec.name), directory)
    return facts._replace(disks=facts.disks._replace(stored=spec, **disks))
