"""Decides on which Ray node an actor is created: where it ran before, or where its directory is now."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from math import inf
from typing import Any, Final

import msgspec

from etcray.protocol.spec import ClusterSpec, MemberSpec, MinimumState, NodePin
from etcray.supervisor.links import SILENT_SECONDS
from etcray.supervisor.minimum_state import is_heard
from etcray.supervisor.placement import moved, wording
from etcray.supervisor.placement.disks import Copy, DiskSearch, Inspect, choose_copy
from etcray.supervisor.placement.matching import choose_node, nodes_at, pin_of, suited
from etcray.supervisor.records import ActorRecord, MemberRecord

QUIET_SECONDS: Final = 10.0
"""A moved member's wait is reported once it has lasted this long. An ordinary start is shorter."""


class SearchingError(LookupError):
    """The actor has to wait briefly, as for the nodes' answers. That is not reported as a problem."""


def locate(
    record: ActorRecord,
    others: Collection[ActorRecord],
    cluster: ClusterSpec,
    nodes: Sequence[dict[str, Any]],
    inspect: Inspect,
    now: float,
) -> str:
    """Choose the live node for an actor that has a pin. `others` are all actors. Raises LookupError if the
    actor has to wait."""
    assert record.home is not None, f"{record.name} runs with the supervisor"
    if not record.directory:
        record.placed_on = choose_node(record.home, nodes, record.place)
        return record.placed_on
    living = {str(node["NodeID"]): node for node in nodes}
    if record.placed_on not in living:
        record.placed_on = ""
        is_new = not cluster.formed and not any(
            isinstance(m, MemberRecord) and m.may_have_voted for m in others
        )
        if is_new and not record.has_opened and nodes_at(record.home, nodes):
            found = choose_node(record.home, nodes, record.place)
        else:
            if isinstance(record, MemberRecord):
                record.moved_copy = None
                # A drain ends when the machine is back, and the disk then gets the usual timeout to reappear.
                # A member that has never opened has no disk to wait for.
                if record.is_drained and (nodes_at(record.home, nodes) or not record.minimum.incarnation):
                    record.is_drained, record.search = False, None
            record.search = record.search or DiskSearch(record.directory, inspect, now)
            try:
                found = _find(record, record.search, others, cluster, nodes, now)
            except LookupError:
                record.gone_since = record.search.since
                raise
            if isinstance(record, MemberRecord):
                _admit(record, record.search, pin_of(living[found]), others, now)
        record.move_to(found, pin_of(living[found]), living)
        record.is_at_home = found in nodes_at(record.home, nodes)
    record.gone_since = None  # also if it stays on its node, which was silent when it died
    record.pin = pin_of(living[record.placed_on])  # an actor that was taken over may have an older pin
    return record.placed_on


def _find(
    record: ActorRecord,
    search: DiskSearch,
    others: Collection[ActorRecord],
    cluster: ClusterSpec,
    nodes: Sequence[dict[str, Any]],
    now: float,
) -> str:
    assert record.home is not None
    home = nodes_at(record.home, nodes)
    found = search.poll([str(node["NodeID"]) for node in nodes], now, home)
    copies = {node: copy for node, copy in found.copies.items() if record.accepts(copy, cluster)}
    refused = search.refusals(now)
    members = [one for one in others if isinstance(one, MemberRecord) and one is not record]
    preferred = _by_preference(nodes, members, cluster)
    chosen = choose_copy(
        copies, home=home, neighbours=record.neighbours, refused=refused, preferred=preferred
    )
    search.choose(chosen, now)
    # The copy at home needs no comparison if the spec says which incarnation was the last.
    is_certain = isinstance(record, MemberRecord) and record.minimum.incarnation > 0 and home == [chosen]
    if not found.is_complete and not is_certain:
        raise SearchingError
    if chosen is None and home:
        if found.copies.keys().isdisjoint(home) and _awaits_volume(record, members, home):
            raise LookupError(wording.lacks_volume(record.home, record.directory, is_formed=cluster.formed))
        return choose_node(record.home, nodes, record.place)  # the actor then reports its directory's problem
    if chosen is None:
        unusable = {node: wording.OUTDATED for node in found.copies if node not in copies}
        raise LookupError(wording.no_usable_copy(record.home, record.directory, nodes, unusable | refused))
    has_moved = all(pin_of(node) != record.home for node in nodes if node["NodeID"] == chosen)
    if has_moved and _is_still_heard(record, members, cluster):
        raise LookupError(wording.STILL_HEARD)
    return chosen


def _is_still_heard(record: ActorRecord, members: Collection[MemberRecord], cluster: ClusterSpec) -> bool:
    statuses = [one.status for one in members if one.status is not None and not one.is_stranded]
    return isinstance(record, MemberRecord) and is_heard(
        record.spec.id, statuses, cluster.timing.election_seconds
    )


def _admit(
    record: MemberRecord, search: DiskSearch, pin: NodePin, others: Collection[ActorRecord], now: float
) -> None:
    """Raises LookupError if the member may not start yet from the copy that was chosen, on `pin`."""
    if search.chosen is None or (copy := search.copy_on(search.chosen)) is None:
        return
    members = [one for one in others if isinstance(one, MemberRecord)]
    record.gone_since, record.is_drained = None, False
    _learn_homes(record, copy, members)
    if any(one.is_misplaced for one in members):
        raise SearchingError
    if (pin == record.home and not copy.is_copied) or record.spec.is_replica:
        return
    # A copy at home has taken the place of its original, but may be as outdated as a clone.
    record.moved_copy = copy._replace(is_copied=False) if pin == record.home else copy
    waits, waited = _waits_of_moved(record, members, now), now - search.chosen_at
    doubt = f"its data is now on {pin.hostname} ({pin.name}), and could be an outdated clone"
    if waits and waited < QUIET_SECONDS:
        raise SearchingError
    if inf in waits.values():
        raise LookupError(wording.only_a_copy(pin))
    for awaited, seconds in waits.items():
        if waited < seconds:
            raise LookupError(f"{doubt}, so it waits up to {seconds:.0f} s for {awaited}")
    record.moved_copy = None
    if waits:
        record.warning = (
            f"{record.name} starts after waiting in vain for {' and '.join(waits)}: {doubt}. "
            "If it is one, the writes since it was taken may be lost"
        )


def _learn_homes(record: MemberRecord, copy: Copy, members: Collection[MemberRecord]) -> None:
    """Adopt the moves that are recorded in the directory of `record`. A start from an outdated spec would
    otherwise trust a disk that a clone has taken over from."""
    try:
        recorded = {one.id: one for one in msgspec.json.decode(copy.members, type=list[MemberSpec])}
    except msgspec.DecodeError:  # a damaged copy is replaced once the member has opened
        return
    for member in members:
        theirs, known = recorded.get(member.spec.id), member.minimum
        if theirs is None or theirs.pin in (None, member.home) or (member.status and member.status.leader):
            continue
        if moved.is_later_home(theirs.minimum, known, is_own_record=member is record):
            member.home = theirs.pin
            member.minimum = MinimumState(
                incarnation=max(known.incarnation, theirs.minimum.incarnation),
                term=theirs.minimum.term,
                index=max(known.index, theirs.minimum.index),
            )
            if member.pin != member.home:
                member.placed_on, member.has_opened, member.is_misplaced = "", False, member.state.is_alive


def _waits_of_moved(record: MemberRecord, members: Collection[MemberRecord], now: float) -> dict[str, float]:
    """What a moved member waits for by the rules of `moved`, each with its limit in seconds."""
    running = {one.spec.id: one.status for one in members if _is_running(one, now)}
    statuses = [status for status in running.values() if status is not None]
    if any(moved.has_quorum_without(record.spec.id, status) for status in statuses):
        return {}
    newest = max(statuses, key=lambda status: status.commit_index, default=None)
    voters = newest.membership.voters if newest else [m.spec.id for m in members if not m.spec.is_replica]
    found = {one.spec.id: one.moved_copy for one in members if one.moved_copy is not None}
    copied = {one for one, copy in found.items() if copy.is_copied}
    # A member without usable data cannot have a write that the others lack.
    empty = {one.spec.id for one in members if one.is_quarantined or not one.has_had_directory}
    names = {one.spec.id: one.name for one in members}
    absent = [names.get(one, f"{one:x}") for one in voters if one not in {*running, *found, *empty}]
    has_stopped = not absent and all(found[one].is_stopped for one in copied if one in voters)
    waiting = {one: copy.changed_ns for one, copy in found.items() if has_stopped or one not in copied}
    if record.spec.id not in waiting:
        return {"a leader": inf}
    waits = {}
    if absent and not record.has_opened:
        waits[", ".join(sorted(absent))] = moved.ABSENT_SECONDS
    if record.spec.id not in moved.completing_quorum(voters, running, waiting):
        waits["the other members to elect a leader"] = moved.ELECTION_SECONDS
    return waits


def _is_running(member: MemberRecord, now: float) -> bool:
    is_sick = member.is_quarantined or bool(member.status and member.status.stall)
    is_silent = member.is_stranded or member.silent_seconds(now) >= SILENT_SECONDS
    return member.state.is_alive and not is_sick and not is_silent


def _awaits_volume(record: ActorRecord, members: Collection[MemberRecord], home: Collection[str]) -> bool:
    """Whether a volume may yet be mounted on the actor's machine, which lacks its directory. An actor that
    may be new waits only if a member of the same machine is missing too. `home` are the machine's nodes."""
    if isinstance(record, MemberRecord) and record.has_had_directory:
        return True
    return any(
        one.gone_since is not None or one.placed_on not in ("", *home)
        for one in members
        if one.home == record.home and one.has_had_directory
    )


def _by_preference(
    nodes: Sequence[dict[str, Any]], members: Collection[MemberRecord], cluster: ClusterSpec
) -> list[str]:
    """Nodes that match `--members-on` first, and then those with the fewest members."""
    load = Counter(member.placed_on for member in members)
    able = {node["NodeID"] for node in suited(nodes, cluster.placement.members_on)}
    return sorted((str(node["NodeID"]) for node in nodes), key=lambda id: (id not in able, load[id], id))
