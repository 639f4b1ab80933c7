# etcray: pure
"""The conditions for alarms, for the disks and quotas that are about to raise one, and for memory."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from etcray.health import kinds
from etcray.protocol.conditions import Condition
from etcray.protocol.counts import MemberCounts
from etcray.protocol.history import HistoryStatus
from etcray.protocol.member import BACKUPS, HISTORY, MEMBERS, OTHER, QUOTA_ENOUGH_PERCENT, MemberStatus
from etcray.protocol.status import AlarmReport
from etcray.support.quantities import show_bytes, show_key, show_size
from etcray.support.shell import shell_word
from etcray_storage.files.disk_space import DISK_FREE_WARNING_BYTES, is_nearly_full
from etcray_storage.machine.alarms import SUPERSEDED
from etcray_storage.proto.rpc_pb2 import CORRUPT, NOSPACE, AlarmType
from etcray_storage.protocol.limits import DISK_FREE_ENOUGH_BYTES, DISK_FREE_LOW_BYTES, MIB
from etcray_storage.protocol.own_keys import queue_name
from etcray_storage.protocol.types import MemberId

GIB: Final = 1024 * MIB
QUOTA_WARNING_PERCENT: Final = 80
MEMORY_WARNING_PERCENT: Final = 80
KIND_OF_ALARM: Final = {"NOSPACE": kinds.NO_SPACE, "CORRUPT": kinds.CORRUPT, "SUPERSEDED": kinds.SUPERSEDED}
_MEMBERS_ADVICE: Final = "delete keys, and run `etcray compact` and `etcdctl defrag`"
_REFUSED: Final[dict[int, str]] = {NOSPACE: "puts", CORRUPT: "writes", SUPERSEDED: "writes"}


def alarm_name(kind: int) -> str:
    """A client may raise an alarm of any number."""
    if kind == SUPERSEDED:
        return "SUPERSEDED"
    return AlarmType.Name(kind) if kind in AlarmType.values() else str(kind)


def report_alarms(statuses: Sequence[MemberStatus]) -> tuple[AlarmReport, ...]:
    return tuple(
        AlarmReport(
            kind=alarm_name(kind), member=member, name=name, refuses=_REFUSED.get(kind, ""), advice=found.text
        )
        for kind, member, name, found in _alarms(statuses)
    )


def of_alarms(statuses: Sequence[MemberStatus]) -> list[Condition]:
    return [found for *_, found in _alarms(statuses)]


def _alarms(statuses: Sequence[MemberStatus]) -> Iterator[tuple[int, MemberId, str, Condition]]:
    """The active alarms, according to the member that has applied most."""
    newest = max(statuses, key=lambda status: status.applied_index, default=None)
    if newest is None:
        return
    names = {member.id: member.name for member in newest.members}
    members = {status.member: status for status in statuses}
    for member, kind in newest.alarms:
        name = names.get(member, "")
        yield kind, member, name, _of_alarm(kind, member, name, members.get(member))


def _of_alarm(kind: int, member: MemberId, name: str, status: MemberStatus | None) -> Condition:
    shown, host = name or f"member {member:x}", "" if status is None else status.host
    if kind == SUPERSEDED:
        return kinds.SUPERSEDED.found()
    if kind == NOSPACE:
        message, advice = _lack_of_space(shown, status)
        return kinds.NO_SPACE.found(message, shown, host, advice)
    if kind == CORRUPT and not name:
        return kinds.CORRUPT.found(
            "members hold different data, and no majority agrees",
            advice="Compare them by `etcdctl endpoint hashkv --cluster`, remove the wrong one, then `etcdctl "
            "alarm disarm`",
        )
    if kind == CORRUPT:
        advice = (
            f"`etcray member remove {shell_word(name)}` clears the alarm, "
            "and `etcray resize` adds a new member"
        )
        return kinds.CORRUPT.found(f"{name} holds different data than the majority", name, host, advice)
    return kinds.OTHER_ALARM.found(f"{shown} has an alarm that blocks no requests", shown, host)


def _lack_of_space(name: str, status: MemberStatus | None) -> tuple[str, str]:
    """The message and the advice. They cover both the disk and the quota if both are full."""
    causes, remedies = [], []
    if status is not None and 0 < status.quota_bytes * QUOTA_ENOUGH_PERCENT < status.size_in_use_bytes * 100:
        causes.append(_use_of_quota(status))
        remedies.append(f"{kinds.QUOTA_NEARLY_FULL.advice}. Puts resume at {QUOTA_ENOUGH_PERCENT} %")
    if status is not None and status.free_bytes < DISK_FREE_ENOUGH_BYTES:
        causes.append(_space_left(name, status.host, status.free_bytes, status.data_directory))
        remedies.append(f"{_disk_advice(status)}. Puts resume with {_size(DISK_FREE_ENOUGH_BYTES)} free")
    if causes:
        return "; ".join(causes), ". ".join(remedies)
    return (
        f"{name} had no space, and {'does not answer' if status is None else 'has space again'}",
        "The alarm clears itself within seconds. If it was raised manually, run `etcdctl alarm disarm`",
    )


def of_space(statuses: Sequence[MemberStatus], copies: Mapping[str, HistoryStatus]) -> Iterator[Condition]:
    """Yield warnings about space that will soon run out. Actors on one host share the cluster's directory, so
    each host is reported once. `copies` are keyed by their directories."""
    alarms = kinds.NO_SPACE.among(of_alarms(statuses))
    fullest = max(statuses, key=lambda status: status.size_in_use_bytes, default=None)
    if fullest is not None and fullest.quota_bytes and not alarms:
        percent = fullest.size_in_use_bytes * 100 // fullest.quota_bytes
        if percent >= QUOTA_WARNING_PERCENT:
            yield kinds.QUOTA_NEARLY_FULL.found(f"{_use_of_quota(fullest)}, {percent} %")
    reported = {alarm.host for alarm in alarms}
    for found in (*_of_member_disks(statuses), *_of_history_disks(copies), *_of_history_growth(copies)):
        if found.host not in reported:
            reported.add(found.host)
            yield found
    newest = max(statuses, key=lambda status: status.applied_index, default=None)
    uses = () if newest is None else newest.prefix_quotas
    for prefix, used, quota in sorted(uses, key=lambda use: -use[1] / use[2]):
        if (percent := used * 100 // quota) >= QUOTA_WARNING_PERCENT:
            yield kinds.PREFIX_NEARLY_FULL.found(
                f"keys below {show_key(prefix)} take {show_size(used)} of their quota of {show_size(quota)}, "
                f"{percent} %, and puts beyond it are refused",
                show_key(prefix),
            )
    for prefix in () if newest is None else newest.full_queues:
        name = repr(queue_name(prefix))
        yield kinds.QUEUE_FULL.found(f"the queue {name} is full, and refuses new items", name)


def _of_member_disks(statuses: Sequence[MemberStatus]) -> Iterator[Condition]:
    """Warn of nearly full disks. The free space is compared with the cluster's own usage, so that other
    programs' files cause no warning on a large disk with much space left."""
    for status in sorted(statuses, key=lambda status: status.name):
        own = sum(size for what, size in status.disk_use.items() if what != OTHER)
        if status.disk_use and is_nearly_full(status.free_bytes, own):
            message = _space_left(status.name, status.host, status.free_bytes, status.data_directory)
            advice = f"{_disk_advice(status)}. Puts are refused below {_size(DISK_FREE_LOW_BYTES)}"
            yield kinds.DISK_NEARLY_FULL.found(message, status.name, status.host, advice)


def _of_history_disks(copies: Mapping[str, HistoryStatus]) -> Iterator[Condition]:
    for directory, status in copies.items():
        if status.free_bytes is not None and is_nearly_full(status.free_bytes, status.size_bytes):
            left = _space_left("the history", status.host, status.free_bytes, directory)
            yield kinds.DISK_NEARLY_FULL.found(
                f"{left}, and stops recording when the disk is full",
                directory.rpartition("/")[2],
                status.host,
                _history_advice(directory, status.size_bytes, status.free_bytes),
            )


def _of_history_growth(copies: Mapping[str, HistoryStatus]) -> Iterator[Condition]:
    for directory, status in copies.items():
        if status.free_bytes is not None and status.week_growth_bytes > status.free_bytes:
            left = _space_left("the history", status.host, status.free_bytes, directory)
            message = f"{left}, and at its recent rate grows by {_size(status.week_growth_bytes)} in a week"
            yield kinds.HISTORY_FILLS_DISK.found(message, directory.rpartition("/")[2], status.host)


def of_memory(statuses: Sequence[MemberStatus]) -> Iterator[Condition]:
    """The members of one Ray node share its memory. As with disks, what is left is compared with their own
    usage, so that other programs cause no warning while the keys have room to grow."""
    nodes: dict[str, list[tuple[MemberStatus, MemberCounts, int]]] = {}
    for status in sorted(statuses, key=lambda status: status.name):
        if status.counts is not None and status.free_memory_bytes is not None:
            nodes.setdefault(status.ray_node, []).append((status, status.counts, status.free_memory_bytes))
    for members in nodes.values():
        first, counts, free = members[0]
        own = sum(one.process.resident_bytes for _, one, _ in members)
        if own * 100 >= (own + free) * MEMORY_WARNING_PERCENT:
            names = ", ".join(status.name for status, *_ in members)
            yield kinds.MEMORY_NEARLY_FULL.found(
                f"{_size(free)} of memory is left on {first.host}, where {_size(own)} is taken by {names}, "
                f"with {counts.keys:,} keys",
                first.name,
                first.host,
            )


def _use_of_quota(status: MemberStatus) -> str:
    used, quota = status.size_in_use_bytes // MIB, status.quota_bytes // MIB
    return f"keys take {used} MiB of their quota of {quota} MiB"


def _space_left(name: str, host: str, free_bytes: int, directory: str) -> str:
    return f"{name} has {_size(free_bytes)} left on {host}{':' if host else ''}{directory}"


def _disk_advice(status: MemberStatus) -> str:
    """List what uses the disk, largest first, each with its remedy."""
    sizes = status.disk_use
    history, members, backups, other = (sizes.get(what, 0) for what in (HISTORY, MEMBERS, BACKUPS, OTHER))
    advice = [
        (history, _history_advice(status.data_directory, history, status.free_bytes)),
        (members, f"Members take {_size(members)}: {_MEMBERS_ADVICE}"),
        (backups, f"Backups take {_size(backups)}: move them, and --backup-dir, to another disk"),
        (other, f"Other files take {_size(other)}"),
    ]
    told = [text for size, text in sorted(advice, reverse=True) if size >= MIB]
    return ". ".join(told) or f"Remove other files there, or {_MEMBERS_ADVICE}"


def _history_advice(directory: str, size_bytes: int, free_bytes: int) -> str:
    """`directory` is any subdirectory of the cluster's directory. The suggested command frees at least half
    of the history, and enough to end the warning if possible."""
    keep_bytes = max(0, min(size_bytes // 2, size_bytes + free_bytes - 2 * DISK_FREE_WARNING_BYTES))
    unit = GIB if keep_bytes >= 10 * GIB else MIB
    keep = show_bytes(keep_bytes // unit * unit) if keep_bytes >= MIB else "0"
    cluster = directory.rpartition("/")[0].rpartition("/")[2]
    return (
        f"The history takes {_size(size_bytes)}: `etcray history prune --name {cluster} --keep {keep}` drops "
        "its oldest revisions. `etcray history status` shows which prefixes take the space: the setting "
        "history-retention-prefix limits one, and history-retention-bytes the whole history"
    )


def _size(count: int) -> str:
    return show_size(count) if count >= GIB else f"{count // MIB} MiB"
