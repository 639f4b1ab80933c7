"""What people are told of alarms: by `etcray status`, `etcray up` and /health."""

from __future__ import annotations

import msgspec
import pytest

from etcray.cli.cluster.screen import changes, describe, headline
from etcray.health.alarms import of_alarms, of_space, report_alarms
from etcray.health.supervised import conclude
from etcray.protocol.history import HistoryStatus
from etcray.protocol.member import MemberStatus
from etcray.protocol.status import AlarmReport, ClusterStatus, SupervisorReport, as_json
from etcray_storage.machine.members import ListedMember
from etcray_storage.proto.rpc_pb2 import CORRUPT, NOSPACE
from etcray_storage.protocol.limits import DISK_FREE_ENOUGH_BYTES, MIB
from etcray_storage.protocol.types import NOBODY, ClusterId, Incarnation, Index, MemberId, Membership, Term

FIRST, SECOND, THIRD = (MemberId(number) for number in (0xA1, 0xA2, 0xA3))
MEMBERS = tuple(ListedMember(member, f"member{member - 0xA0}", (), ()) for member in (FIRST, SECOND, THIRD))


def status_of(member: MemberId, applied: int, free_bytes: int, *alarms: tuple[MemberId, int]) -> MemberStatus:
    return MemberStatus(
        member=member,
        name=f"member{member - 0xA0}",
        role="follower",
        term=Term(1),
        leader=FIRST,
        last_index=Index(applied),
        commit_index=Index(applied),
        applied_index=Index(applied),
        revision=1,
        compact_revision=-1,
        membership=Membership(voters=(FIRST, SECOND, THIRD)),
        members=MEMBERS,
        alarms=alarms,
        incarnation=Incarnation(1),
        process_id=1,
        ray_node="",
        data_directory=f"/data/{member - 0xA0}",
        size_bytes=1,
        size_in_use_bytes=1,
        free_bytes=free_bytes,
        ready=True,
    )


def cluster_status(*alarms: AlarmReport) -> ClusterStatus:
    return ClusterStatus(
        name="c",
        cluster_id=ClusterId(1),
        serving=True,
        ready=not any(alarm.refuses for alarm in alarms),
        leader=NOBODY,
        endpoints=(),
        members=(),
        gateways=(),
        history=None,
        alarms=alarms,
        supervisor=SupervisorReport(process_id=1, ray_node=""),
    )


def test_a_member_without_space_is_named_with_its_directory_and_what_ends_the_alarm() -> None:
    (alarm,) = report_alarms([status_of(FIRST, 5, 1 << 40), status_of(SECOND, 9, 7 * MIB, (SECOND, NOSPACE))])
    assert (alarm.kind, alarm.member, alarm.name, alarm.refuses) == ("NOSPACE", SECOND, "member2", "puts")
    assert alarm.advice.startswith("member2 has 7 MiB left on /data/2. ")
    assert "Puts resume with 192 MiB free" in alarm.advice


def with_disk(free_mib: int, *alarms: tuple[MemberId, int], **mib: int) -> list[MemberStatus]:
    use = {what: size * MIB for what, size in mib.items()}
    status = status_of(FIRST, 9, free_mib * MIB, *alarms)
    return [msgspec.structs.replace(status, disk_use=use, data_directory="/data/jobs/member1")]


def test_the_alarm_names_what_takes_the_space_the_largest_first() -> None:
    (alarm,) = report_alarms(
        with_disk(99, (FIRST, NOSPACE), history=12_288, members=300, backups=0, other=1024)
    )
    assert alarm.advice == (
        "member1 has 99 MiB left on /data/jobs/member1. The history takes 12.0 GiB: `etcray history prune "
        "--name jobs --keep 6G` drops its oldest revisions. `etcray history status` shows which prefixes "
        "take the space: the setting history-retention-prefix limits one, and history-retention-bytes the "
        "whole history. Other files take 1.0 GiB. Members take 300 MiB: "
        "delete keys, and run `etcray compact` and `etcdctl defrag`. "
        "Puts resume with 192 MiB free"
    )


def test_a_full_disk_is_not_hidden_by_a_full_quota() -> None:
    (status,) = with_disk(99, (FIRST, NOSPACE), history=500)
    (alarm,) = report_alarms([msgspec.structs.replace(status, size_in_use_bytes=MIB, quota_bytes=MIB)])
    assert "config set quota-backend-bytes" in alarm.advice
    assert "--keep 0`" in alarm.advice


@pytest.mark.parametrize(
    ("free", "history", "other", "is_warned"),
    [(2001, 8000, 0, False), (2000, 8000, 0, True), (2000, 100, 90_000, False), (383, 100, 90_000, True)],
)
def test_the_warning_comes_at_80_percent_or_with_little_left(
    free: int, history: int, other: int, is_warned: bool
) -> None:
    warning = "".join(one.text for one in of_space(with_disk(free, history=history, other=other), {}))
    assert ("etcray history prune --name jobs" in warning) == bool(warning) == is_warned
    alone = HistoryStatus(
        process_id=1, revision=1, first_revision=1, lag_revisions=0, is_following=True, source=1, rows=1,
        parts=1, size_bytes=history * MIB, queries=0, query_count=0, problem="", damage=[],
        free_bytes=free * MIB,
    )  # fmt: skip
    warning = "".join(one.text for one in of_space([], {"/data/jobs/history": alone}))
    assert ("etcray history prune --name jobs" in warning) == is_warned


@pytest.mark.parametrize(
    ("free_bytes", "state"), [(None, "does not answer"), (DISK_FREE_ENOUGH_BYTES, "has space again")]
)
def test_an_alarm_that_nothing_stands_behind_ends_by_itself_or_by_hand(
    free_bytes: int | None, state: str
) -> None:
    statuses = [status_of(FIRST, 9, 1 << 40, (SECOND, NOSPACE))]
    if free_bytes is not None:
        statuses.append(status_of(SECOND, 9, free_bytes, (SECOND, NOSPACE)))
    (alarm,) = report_alarms(statuses)
    assert alarm.advice.startswith(f"member2 had no space, and {state}. ")
    assert "etcdctl alarm disarm" in alarm.advice


def test_who_holds_other_data_is_named_if_anybody_can_tell() -> None:
    named, unnamed = report_alarms([status_of(FIRST, 9, 1 << 40, (THIRD, CORRUPT), (NOBODY, CORRUPT))])
    assert "`etcray member remove member3`" in named.advice
    assert "no majority" in unnamed.advice
    assert {named.refuses, unnamed.refuses} == {"writes"}


def test_a_cluster_that_refuses_writes_is_not_called_ready() -> None:
    def with_free(free_bytes: int) -> ClusterStatus:
        full = [msgspec.structs.replace(status_of(FIRST, 9, free_bytes, (FIRST, NOSPACE)), host="box")]
        return conclude(cluster_status(*report_alarms(full)), of_alarms(full))

    refusing, well = with_free(MIB), cluster_status()
    assert headline(refusing) == "cluster c (1) refuses puts; no leader"
    assert headline(well) == "cluster c (1) is ready; no leader"
    line = f"critical: NoSpace on box: {refusing.alarms[0].advice}"
    assert "member1 has 1 MiB left on box:/data/1" in line
    cause = "cause: member1 has 1 MiB left on box:/data/1 (NoSpace on box)"
    assert describe(refusing, "")[1:3] == [cause, f"next: {refusing.conditions[0].advice}"]
    assert changes(well, refusing) == [headline(refusing), line]
    assert changes(refusing, well) == [headline(well), "resolved: NoSpace member1"]
    assert changes(refusing, with_free(0)) == []
    (told,) = as_json(refusing)["alarms"]
    assert (told["member"], told["name"], as_json(refusing)["ready"]) == ("a1", "member1", False)
