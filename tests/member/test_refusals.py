"""A superseded cluster applies no command of a client that changes what a backup holds."""

from __future__ import annotations

import pytest

from etcray.member.consensus.refusals import refused
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray_storage.errors import NOT_CAPABLE, SUPERSEDED_CLUSTER
from etcray_storage.machine.alarms import SUPERSEDED
from etcray_storage.proto.rpc_pb2 import AlarmRequest
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import RECONFIGURATIONS, Batch, CommandKind, command_by, encode_batch
from tests.member.local_cluster import LocalCluster, put_batch


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_only_alarms_and_membership_changes_pass(is_wrapped: bool) -> None:
    kinds = [
        kind for kind in CommandKind if kind not in (CommandKind.AS_USER, CommandKind.RECONFIGURE_AS_USER)
    ]
    commands = [command_by(("user", 0, 0, 0), kind, b"") if is_wrapped else (kind, b"") for kind in kinds]
    batch = Batch(1, 1, 0, bytes(kind for kind, _ in commands), [request for _, request in commands])
    assert refused(batch, versions.NEWEST, False) == {}
    errors = refused(batch, versions.FIRST, True)
    passing = {kind for place, kind in enumerate(kinds) if place not in errors}
    assert passing == {CommandKind.ALARM, CommandKind.MEMBER_PUBLISH, *RECONFIGURATIONS} & set(kinds)
    assert errors[kinds.index(CommandKind.PUT)] == SUPERSEDED_CLUSTER.number
    assert errors[kinds.index(CommandKind.SOURCE_CHANGES)] == NOT_CAPABLE.number


def test_the_alarm_outlasts_a_restart_and_stops_relayed_writes_but_no_reads(tmp_path) -> None:
    def set_alarm(sequence: int, action: int) -> None:
        request = AlarmRequest(action=action, alarm=SUPERSEDED).SerializeToString()
        assert cluster.propose(
            Batch(1, sequence, 0, bytes([CommandKind.ALARM]), [request])
        ).answer.errors == [0]

    with LocalCluster(tmp_path, nodes=1) as cluster:
        cluster.open_session(1)
        cluster.put(1, 1, b"key", b"before")
        set_alarm(2, AlarmRequest.ACTIVATE)
        cluster.stop(member := cluster.leader().spec.id)
        cluster.start(member)
        assert cluster.get(b"key") == b"before"
        assert cluster.put(1, 3, b"key", b"lost").answer.errors == [SUPERSEDED_CLUSTER.number]
        merged = api.encode([encode_batch(put_batch(1, 4, {b"key": b"lost"}))])
        (reply,) = api.decode_merged_replies(cluster.leader().answer(Kind.PROPOSE_MERGED, merged))
        assert reply.answer.errors == [SUPERSEDED_CLUSTER.number]
        assert cluster.put(1, 1, b"key", b"before").answer.errors == [0], "a retry gets its first answer"
        set_alarm(5, AlarmRequest.DEACTIVATE)
        assert cluster.put(1, 6, b"key", b"after").answer.revisions == [3]
