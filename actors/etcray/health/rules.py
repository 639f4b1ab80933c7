# etcray: pure
"""The rules that the supervisor and the gateways share. They need only the actors' own answers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from statistics import median_low
from typing import Final

from msgspec.structs import replace

from etcray.health import kinds
from etcray.health.alarms import of_alarms, of_memory, of_space
from etcray.protocol.conditions import Condition
from etcray.protocol.history import BackupStatus, HistoryStatus, SourceStatus
from etcray.protocol.member import MemberStatus
from etcray.support.quantities import show_duration, show_time
from etcray.support.shell import shell_word
from etcray.support.spellings import show_prefix

STALLED_SECONDS: Final = 2.0
SLOW_SECONDS_MIN: Final = 0.02
SLOW_FACTOR: Final = 10

CLOCK_ERROR_MS_MAX: Final = 5_000


def of_answers(members: Sequence[MemberStatus], copies: Mapping[str, HistoryStatus]) -> Iterator[Condition]:
    """`copies` are the running copies of the history, by directory."""
    yield from of_alarms(members)
    yield from of_space(members, copies)
    yield from of_memory(members)
    yield from of_members(members)
    yield from of_clocks(members)
    yield from of_erasures(members)
    for directory, status in copies.items():
        yield from of_copy(directory.rpartition("/")[2], status, members)
    yield from of_secrets(members, [one.follow for one in copies.values() if one.follow is not None])


def host_down(host: str) -> Condition:
    return kinds.HOST_DOWN.found(f"host {host} does not answer", host, host)


def of_quorum(running: int, voters: int, *, has_leader: bool) -> Iterator[Condition]:
    needed = voters // 2 + 1
    count = f"{running} of {voters} voters answer, and the quorum is {needed}"
    if running < needed:
        yield kinds.NO_QUORUM.found(f"there is no quorum: {count}")
    elif not has_leader:
        yield kinds.NO_LEADER.found(f"there is no leader, although {count}")
    elif running == needed > 1:
        yield kinds.QUORUM_AT_RISK.found(f"one more failure would cost the quorum: {count}")


def of_members(members: Sequence[MemberStatus]) -> Iterator[Condition]:
    for status in members:
        if status.stalled_seconds >= STALLED_SECONDS:
            message = f"{status.name} has stalled: {status.stall} makes no progress"
            yield kinds.MEMBER_STALLED.found(message, status.name, status.host)
        elif _is_slow(status.cpu_delay_seconds, [other.cpu_delay_seconds for other in members]):
            yield kinds.MEMBER_SLOW.found(f"{status.name} is short of CPU", status.name, status.host)
        elif _is_slow(status.write_seconds, [other.write_seconds for other in members]):
            yield kinds.MEMBER_SLOW.found(f"the disk of {status.name} is slow", status.name, status.host)
        if status.role == "leader" and status.compaction_due > max(status.compact_revision, 0):
            yield kinds.COMPACTION_OVERDUE.found(
                f"the automatic compaction to revision {status.compaction_due} has not been applied",
                host=status.host,
            )


def of_erasures(members: Sequence[MemberStatus]) -> Iterator[Condition]:
    newest = max(members, key=lambda one: one.applied_index, default=None)
    if newest is not None and newest.erasure_needs:
        yield kinds.ERASURE_PENDING.found(
            "the members still have erased values, and serve them to reads of past revisions",
            advice=f"Run `etcray compact {newest.erasure_needs}` on this cluster",
        )
    for one in members:
        if one.has_erased_values:
            yield kinds.ERASURE_PENDING.found(
                f"{one.name} is still removing erased values from its files",
                one.name,
                one.host,
                advice="If this lasts, check its free space, and that all members and the history run",
            )


def _is_slow(seconds: float, of_all: list[float]) -> bool:
    """A time of 0 is unknown."""
    return seconds >= SLOW_SECONDS_MIN and seconds >= SLOW_FACTOR * median_low(filter(None, of_all))


def of_clocks(members: Sequence[MemberStatus]) -> Iterator[Condition]:
    for one in members:
        if abs(one.clock_error_ms) > CLOCK_ERROR_MS_MAX:
            how = "ahead of" if one.clock_error_ms > 0 else "behind"
            error = show_duration(round(abs(one.clock_error_ms) / 1000))
            message = f"the clock of {one.name} is {error} {how} the cluster's time"
            yield kinds.CLOCK_WRONG.found(message, one.name, one.host)


def of_copy(name: str, status: HistoryStatus, members: Sequence[MemberStatus] = ()) -> Iterator[Condition]:
    """The jobs that every copy of the history has."""
    if status.problem not in ("", status.retention_problem, status.sync_problem):
        yield kinds.HISTORY_NOT_RECORDING.found(
            f"{name} is not recording: {with_names(status.problem, members)}", name, status.host
        )
    if status.retention_problem:
        yield kinds.RETENTION_FAILING.found(f"{name}: {status.retention_problem}", name, status.host)
    if status.sync_problem:
        message = f"{name} has not repeated an erasure or pruning: {status.sync_problem}"
        yield kinds.ERASURE_PENDING.found(message, name, status.host)
    elif status.copy is not None and status.copy.is_erasing:
        yield kinds.ERASURE_PENDING.found(f"{name} is still erasing values", name, status.host)
    if status.audit_problem:
        message = f"{name} cannot write the audit log: {status.audit_problem}"
        yield kinds.AUDIT_LOG_FAILING.found(message, name, status.host)


def of_backups(newest: BackupStatus | None, host: str = "") -> Iterator[Condition]:
    """`newest` is None without a schedule. The subject stays empty, because the job moves between copies."""
    if newest is None:
        yield kinds.NO_BACKUPS_SCHEDULED.found()
        return
    if newest.problem:
        yield kinds.BACKUP_FAILING.found(f"the last backup failed: {newest.problem}", host=host)
    elif not newest.time_ms:
        yield kinds.NO_BACKUP_YET.found(host=host)
    if newest.is_overdue:
        since = f"the newest is from {show_time(newest.time_ms)}" if newest.time_ms else "none was made yet"
        yield kinds.BACKUP_OVERDUE.found(f"a backup is overdue: {since}", host=host)
    if newest.warning:
        yield kinds.BACKUP_WARNING.found(newest.warning, host=host)


def of_source(source: SourceStatus | None, host: str = "") -> Iterator[Condition]:
    if source is not None and source.state == "diverged":
        yield kinds.FOLLOW_DIVERGED.found(source.text, host=host)
    elif source is not None and (source.is_late or source.state != "following"):
        yield kinds.FOLLOW_BEHIND.found(source.text, host=host)


def of_secrets(members: Sequence[MemberStatus], sources: Sequence[SourceStatus]) -> Iterator[Condition]:
    prefix = max((source.readable_secrets for source in sources), default="")
    newest = max(members, key=lambda one: one.applied_index, default=None)
    if prefix and newest is not None and newest.is_auth_disabled:
        word = shell_word(show_prefix(prefix))
        yield kinds.SECRETS_EXPOSED.found(
            f"this copy serves the Kubernetes Secrets under {prefix} without authentication",
            advice=f"Enable authentication, or make a new copy with --follow-drop-values {word}",
        )


def unknown_backups(reason: str) -> Condition:
    found = kinds.UNKNOWN.found(f"whether backups are made is unknown: {reason}", "backups")
    return replace(found, advice="", degrades=(kinds.BACKUPS,))


def with_names(text: str, members: Iterable[MemberStatus]) -> str:
    """The history knows the members only by their IDs, and begins a problem with one."""
    for listed in (listed for status in members for listed in status.members if listed.name):
        if text.startswith(prefix := f"member {listed.id:x} "):
            return f"{listed.name} {text.removeprefix(prefix)}"
    return text


def without_history() -> Condition:
    return kinds.NO_BACKUPS_SCHEDULED.found(
        "the cluster has no history, which makes the backups", advice="See --history"
    )
