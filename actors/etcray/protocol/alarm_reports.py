"""The text of alarms and of the warnings before them: the cause, what is refused, and what to do."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import PurePath
from typing import Final

from etcray.protocol.history import HistoryStatus
from etcray.protocol.member import BACKUPS, HISTORY, MEMBERS, OTHER, QUOTA_ENOUGH_PERCENT, MemberStatus
from etcray.protocol.status import AlarmReport
from etcray.support.quantities import show_bytes, show_key, show_size
from etcray_storage.files.disk_space import DISK_FREE_WARNING_BYTES, is_nearly_full
from etcray_storage.limits import DISK_FREE_ENOUGH_BYTES, DISK_FREE_LOW_BYTES, MIB
from etcray_storage.proto.rpc_pb2 import CORRUPT, NOSPACE, AlarmType
from etcray_storage.types import MemberId

GIB: Final = 1024 * MIB
QUOTA_WARNING_PERCENT: Final = 80
_QUOTA_ADVICE: Final = (
    "delete keys and compact, or raise the quota with `etcray config set quota-backend-bytes=SIZE`"
)
_MEMBERS_ADVICE: Final = "delete keys, compact, and run `etcdctl defrag`"
_REFUSED: Final[dict[int, str]] = {NOSPACE: "puts", CORRUPT: "writes"}


def report_alarms(statuses: Sequence[MemberStatus]) -> tuple[AlarmReport, ...]:
    """The active alarms, according to the member that has applied most."""
    newest = max(statuses, key=lambda status: status.applied_index, default=None)
    if newest is None:
        return ()
    names = {member.id: member.name for member in newest.members}
    members = {status.member: status for status in statuses}
    return tuple(
        AlarmReport(
            kind=AlarmType.Name(kind) if kind in AlarmType.values() else str(kind),
            member=member,
            name=names.get(member, ""),
            refuses=_REFUSED.get(kind, ""),
            advice=_advice(kind, member, names.get(member, ""), members.get(member)),
        )
        for member, kind in newest.alarms
    )


def warn_of_space(statuses: Sequence[MemberStatus]) -> str:
    """What to do before a full quota or disk refuses puts, in one line; empty if there is time."""
    return _warn_of_quota(statuses) or _warn_of_disk(statuses) or _warn_of_prefix(statuses)


def warn_of_history(directory: str, status: HistoryStatus) -> str:
    """Warn if the disk of a history copy is nearly full. A disk shared with a member is covered by
    `warn_of_space`."""
    if status.free_bytes is None or not is_nearly_full(status.free_bytes, status.size_bytes):
        return ""
    return (
        f"the history has {_size(status.free_bytes)} left on {directory}, and stops recording when the "
        f"disk is full. {_history_advice(directory, status.size_bytes, status.free_bytes)}"
    )


def _warn_of_prefix(statuses: Sequence[MemberStatus]) -> str:
    """Warn about the fullest prefix quota."""
    newest = max(statuses, key=lambda status: status.applied_index, default=None)
    uses = () if newest is None else newest.prefix_quotas
    prefix, used, quota = max(uses, key=lambda use: use[1] / use[2], default=(b"", 0, 1))
    percent = used * 100 // quota
    if percent < QUOTA_WARNING_PERCENT:
        return ""
    return (
        f"keys below {show_key(prefix)} take {show_size(used)} of their quota of {show_size(quota)}, "
        f"{percent} %, and puts beyond it are refused: delete keys, or raise the quota with "
        "`etcray config set quota-prefix=PREFIX=SIZE`"
    )


def _warn_of_quota(statuses: Sequence[MemberStatus]) -> str:
    fullest = max(statuses, key=lambda status: status.size_in_use_bytes, default=None)
    if fullest is None or not fullest.quota_bytes:
        return ""
    percent = fullest.size_in_use_bytes * 100 // fullest.quota_bytes
    if percent < QUOTA_WARNING_PERCENT:
        return ""
    return f"{_use_of_quota(fullest)}, {percent} %: {_QUOTA_ADVICE}"


def _warn_of_disk(statuses: Sequence[MemberStatus]) -> str:
    """Other files alone are no reason to warn while a large disk has much space left."""

    def is_short(status: MemberStatus) -> bool:
        own = sum(size for what, size in status.disk_use.items() if what != OTHER)
        return bool(status.disk_use) and is_nearly_full(status.free_bytes, own)

    fullest = min(filter(is_short, statuses), key=lambda status: status.free_bytes, default=None)
    if fullest is None:
        return ""
    return f"{_use_of_disk(fullest.name, fullest)}. Puts are refused below {_size(DISK_FREE_LOW_BYTES)}"


def _use_of_quota(status: MemberStatus) -> str:
    used, quota = status.size_in_use_bytes // MIB, status.quota_bytes // MIB
    return f"keys take {used} MiB of their quota of {quota} MiB"


def _use_of_disk(name: str, status: MemberStatus) -> str:
    """What takes the space, the largest first, each with its remedy."""
    left = f"{name} has {_size(status.free_bytes)} left on {status.data_directory}"
    sizes = status.disk_use
    history, members, backups, other = (sizes.get(what, 0) for what in (HISTORY, MEMBERS, BACKUPS, OTHER))
    advice = [
        (history, _history_advice(status.data_directory, history, status.free_bytes)),
        (members, f"Members take {_size(members)}: {_MEMBERS_ADVICE}"),
        (backups, f"Backups take {_size(backups)}: move them, and --backup-dir, to another disk"),
        (other, f"Other files take {_size(other)}"),
    ]
    told = [text for size, text in sorted(advice, reverse=True) if size >= MIB]
    return ". ".join([left, *told]) if told else f"{left}: remove other files there, or {_MEMBERS_ADVICE}"


def _history_advice(directory: str, size_bytes: int, free_bytes: int) -> str:
    """`directory` is any subdirectory of the cluster's directory. The suggested command frees at least half
    of the history, and enough to end the warning if possible."""
    keep_bytes = max(0, min(size_bytes // 2, size_bytes + free_bytes - 2 * DISK_FREE_WARNING_BYTES))
    unit = GIB if keep_bytes >= 10 * GIB else MIB
    keep = show_bytes(keep_bytes // unit * unit) if keep_bytes >= MIB else "0"
    command = f"etcray history prune --name {PurePath(directory).parent.name} --keep {keep}"
    return (
        f"The history takes {_size(size_bytes)}: `{command}` drops its oldest revisions, and "
        "`etcray up --history-retention-bytes` limits it"
    )


def _size(count: int) -> str:
    return show_size(count) if count >= GIB else f"{count // MIB} MiB"


def _advice(kind: int, member: MemberId, name: str, status: MemberStatus | None) -> str:
    shown = name or f"member {member:x}"
    if kind == NOSPACE:
        return _advice_on_space(shown, status)
    if kind == CORRUPT and not name:
        return (
            "members hold different data, and no majority agrees: compare them by `etcdctl endpoint hashkv "
            "--cluster`, remove the wrong one, then `etcdctl alarm disarm`"
        )
    if kind == CORRUPT:
        return (
            f"{name} holds different data than the majority: `etcray member remove {name}` clears the alarm, "
            "and `etcray resize` adds a new member"
        )
    return f"{shown} has an alarm that blocks no requests: `etcdctl alarm disarm` clears it"


def _advice_on_space(name: str, status: MemberStatus | None) -> str:
    """Covers both the disk and the quota if both are full."""
    causes = []
    if status is not None and 0 < status.quota_bytes * QUOTA_ENOUGH_PERCENT < status.size_in_use_bytes * 100:
        causes.append(f"{_use_of_quota(status)}: {_QUOTA_ADVICE}. Puts resume at {QUOTA_ENOUGH_PERCENT} %")
    if status is not None and status.free_bytes < DISK_FREE_ENOUGH_BYTES:
        causes.append(f"{_use_of_disk(name, status)}. Puts resume with {_size(DISK_FREE_ENOUGH_BYTES)} free")
    if causes:
        return "; ".join(causes)
    found = "does not answer" if status is None else "has space again"
    return (
        f"{name} had no space, and {found}: the alarm clears itself within seconds. If it was raised "
        "manually, run `etcdctl alarm disarm`"
    )
