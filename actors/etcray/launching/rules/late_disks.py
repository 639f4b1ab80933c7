# etcray: pure
"""Holds back an automatic restore while machines that had the cluster's data have not been searched.

Their disks may have writes that no backup has. The wait ends as soon as any node has the data, under whatever
name, or all those machines have joined without it. A machine that is gone cannot be told from a late one, so
the wait has a limit. After it, the restore goes ahead only if Ray has nodes for a quorum in their place.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from etcray.launching import reasons
from etcray.launching.decisions import Decision, Refuse, Start, Wait
from etcray.launching.facts import Facts
from etcray.protocol.spec import NodePin

if TYPE_CHECKING:
    from etcray_storage.backup.nodes import Node
    from etcray_storage.backup.overview import Overview

WAIT_SECONDS: Final = 600.0


def unless_disks_are_late(facts: Facts, start: Start, backups: Overview) -> Decision:
    absent = tuple(map(str, _absent(backups.nodes, facts.search.nodes)))
    if not absent:
        return start
    search = facts.search
    if not facts.options.accept_data_loss:
        if search.is_joined and search.waited_seconds < WAIT_SECONDS:
            return Wait(reasons.LateDisks(absent, WAIT_SECONDS - search.waited_seconds))
        if not search.is_joined or 2 * search.for_members <= len(backups.nodes):
            return Refuse(reasons.DisksNotSearched(absent, backups, search.is_joined))
    return start.noting(reasons.RestoringWithoutNodes(absent))


def _absent(recorded: Sequence[Node], searched: Sequence[NodePin]) -> Iterator[Node]:
    """A machine is known by its names. Its address may change, and only tells apart those of equal names."""
    left = list(searched)
    addresses = {(one.hostname, one.address) for one in searched}
    for node in sorted(recorded, key=lambda one: (one.hostname, one.address) not in addresses):
        alike = [
            one for one in left if one.hostname == node.hostname and node.node_name in ("", one.node_name)
        ]
        if alike:
            left.remove(min(alike, key=lambda one: one.address != node.address))
        else:
            yield node
