"""Nothing enters the log that some member does not know."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from etcray.member.consensus import cluster_version
from etcray.member.consensus.fence import Fence
from etcray.protocol.envelope import decode_envelope, encode
from etcray.protocol.spec import Timing, Transport, Upkeep, decode_spec
from etcray.runtime import state_file
from etcray_storage.errors import NOT_CAPABLE, DataDirectoryError
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import OWN, Batch, CommandKind, command_by, decode_batch, decode_payload
from tests.gateway.local_member import LocalMember
from tests.member.local_cluster import LocalCluster, make_spec, put_batch
from tests.storage.machine_driver import MachineDriver

pytestmark = pytest.mark.slow

FIRST = Upkeep(cluster_version=versions.FIRST)
NEWEST = Upkeep(cluster_version=versions.NEWEST)
TWO = msgspec.msgpack.encode(2)


def versions_of(cluster):
    return {member.status().cluster_version for member in cluster.board.members.values()}


def test_the_first_version_has_exactly_the_commands_of_the_release():
    released = set(range(1, 30))
    assert set(versions.commands_of(versions.FIRST)) == released
    assert set(versions.commands_of(versions.NEWEST)) == set(CommandKind)


def test_above_the_floor_the_version_rises_only_when_every_member_supports_it(tmp_path, monkeypatch):
    old_names, envelope, floor = {"m3"}, Fence.envelope, versions.FLOOR

    def as_its_release_would(fence, *arguments, **options):
        made = envelope(fence, *arguments, **options)
        is_old = any(one.id == fence.member and one.name in old_names for one in spec.members)
        return encode(msgspec.structs.replace(decode_envelope(made), version=floor)) if is_old else made

    with LocalCluster(tmp_path, upkeep=Upkeep(cluster_version=floor)) as cluster:
        spec = cluster.spec
    monkeypatch.setattr(Fence, "envelope", as_its_release_would)
    with LocalCluster(tmp_path, spec=spec) as cluster:
        cluster.open_session(1)
        while cluster.leader().spec.name in old_names:
            cluster.change_leader()
        cluster.put(1, 1, b"key", b"value")
        cluster.wait_until_equal()
        cluster.leader()._require_open().duties.poll()
        cluster.put(1, 2, b"key", b"behind whatever that look has proposed")
        assert versions_of(cluster) == {floor}
        old_names.clear()
        cluster.wait_for_version(versions.NEWEST)
    with LocalCluster(tmp_path, spec=spec, upkeep=FIRST) as cluster:
        assert versions_of(cluster) == {versions.NEWEST}


@pytest.mark.parametrize("wanted", [versions.FLOOR, versions.NEWEST])
def test_a_quorum_raises_an_old_cluster_to_the_floor(tmp_path, wanted):
    with LocalCluster(tmp_path, upkeep=Upkeep(cluster_version=7)) as cluster:
        cluster.stop(next(one for one in cluster.board.members if one != cluster.leader().spec.id))
        leader = cluster.leader()
        leader._require_open().duties.versions.supported = lambda _peers, _now: versions.FIRST
        leader.set_overrides(
            msgspec.structs.replace(
                cluster.spec.overrides, cluster_version=wanted, is_version_held=wanted < versions.NEWEST
            )
        )
        cluster.wait_for_version(versions.FLOOR)


def test_a_silent_member_may_have_been_rolled_back():
    peers = cluster_version.PeerVersions()
    peers.record(1, 2, now=0.0)
    peers.record(2, 9, now=0.0)
    assert peers.supported([1, 2], now=1.0) == 2
    assert peers.supported([1, 2, 3], now=1.0) == 1
    assert peers.supported([1, 2], now=60.0) == 1


@pytest.mark.parametrize("kind", [CommandKind.CLUSTER_VERSION, 200], ids=["newer", "unknown"])
@pytest.mark.parametrize("by_user", [False, True])
def test_the_leader_refuses_a_command_above_the_version_and_applies_the_rest(tmp_path, kind, by_user):
    kind, request = command_by((OWN, 0, 0, 0), kind, TWO) if by_user else (kind, TWO)
    put = put_batch(1, 1, {b"key": b"value"})
    batch = Batch(1, 1, 0, bytes([kind]) + put.kinds, [request, *put.requests])
    with LocalCluster(tmp_path, nodes=1, upkeep=FIRST) as cluster:
        cluster.open_session(1)
        for _ in range(2):
            answer = cluster.propose(batch).answer
            assert (answer.errors, answer.revisions) == ([NOT_CAPABLE.number, 0], [1, 2])
        log = cluster.leader()._require_open().storage.log
        (entry,) = log.entries(log.last_index, log.last_index, 1 << 20)
        assert decode_batch(decode_payload(entry.data).batches[0]).kinds == b"\0" + put.kinds
        assert versions_of(cluster) == {1}


def test_a_release_that_is_too_old_for_the_cluster_says_so_and_leaves_the_data(tmp_path, monkeypatch):
    with LocalCluster(tmp_path, nodes=1, upkeep=NEWEST) as cluster:
        cluster.wait_for_version(versions.NEWEST)
    with monkeypatch.context() as older:
        older.setattr(versions, "NEWEST", 1)
        with pytest.raises(DataDirectoryError, match="supports up to 1: install a newer one"):
            LocalCluster(tmp_path, spec=cluster.spec)
    with LocalCluster(tmp_path, spec=cluster.spec) as cluster:
        assert versions_of(cluster) == {versions.NEWEST}


def test_fixtures_and_new_specs_have_the_newest_version(tmp_path):
    assert make_spec(tmp_path, 1, Timing()).upkeep.cluster_version == versions.NEWEST
    assert MachineDriver().machine.cluster_version == versions.NEWEST
    assert LocalMember().machine.cluster_version == versions.NEWEST
    with LocalCluster(tmp_path) as cluster:
        assert versions_of(cluster) == {versions.NEWEST}


@pytest.mark.parametrize(
    ("written", "upkeep", "transport"),
    [
        pytest.param({}, FIRST, Transport.DIRECT, id="8399d82"),
        pytest.param(
            {"upkeep": {"quota_bytes": 7}},
            Upkeep(quota_bytes=7, cluster_version=versions.FIRST),
            Transport.DIRECT,
            id="7824fbb",
        ),
        pytest.param(
            {"upkeep": {"cluster_version": 3}, "transport": "ray"},
            Upkeep(cluster_version=3),
            Transport.RAY,
            id="2d906fa4",
        ),
    ],
)
def test_the_spec_of_a_release_keeps_its_meaning_in_files_and_messages(tmp_path, written, upkeep, transport):
    fields = {"name": "old", "token": "", "cluster_id": 1, "members": [], "gateways": [], **written}
    (tmp_path / state_file.FILE_NAME).write_bytes(msgspec.json.encode({"format": 1, "cluster": fields}))
    for spec in (state_file.read(tmp_path), decode_spec(msgspec.msgpack.encode(fields))):
        assert (spec.upkeep, spec.transport) == (upkeep, transport)


def test_a_member_uses_the_logs_quota_and_not_that_of_an_outdated_spec(tmp_path):
    with LocalCluster(tmp_path, nodes=1) as cluster:
        outdated, member = cluster.spec, cluster.leader()
        current = cluster.store_settings(
            msgspec.structs.replace(outdated, upkeep=Upkeep(quota_bytes=1 << 33))
        )
        member.set_overrides(outdated.overrides)
        assert member.status().quota_bytes == 1 << 33
        member.set_overrides(msgspec.structs.replace(current.overrides, quota_bytes=1 << 34))
        assert member.status().quota_bytes == 1 << 34


def test_a_member_stores_hints_beside_its_own_logs_settings_and_overrides_expire(tmp_path):
    replace = msgspec.structs.replace
    with LocalCluster(tmp_path, nodes=1) as cluster:
        member, hints = cluster.leader(), replace(cluster.spec.hints, formed=True, version=9)
        logged = cluster.store_settings(replace(cluster.spec, upkeep=Upkeep(quota_bytes=1 << 33), replicas=2))
        overrides = replace(logged.overrides, quota_bytes=1 << 34)
        for quota in (1 << 34, 1 << 33):
            member.set_overrides(overrides)
            member.store_hints(hints, overrides)
            stored = state_file.read(Path(member.spec.data_directory))
            assert (stored.identity, stored.hints, stored.replicas) == (logged.identity, hints, 2)
            assert stored.upkeep.quota_bytes == member.status().quota_bytes == quota
            cluster.store_settings(logged)


def test_of_two_copies_with_the_same_hints_that_with_the_newer_settings_is_loaded(tmp_path):
    spec = make_spec(tmp_path, 2, Timing())
    for version, member in enumerate(spec.members):
        (directory := tmp_path / member.name).mkdir()
        state_file.save(directory, msgspec.structs.replace(spec, settings_version=version))
    assert state_file.load(tmp_path, spec.name).settings_version == 1


def test_a_new_cluster_does_not_wait_for_a_founder_that_is_down(tmp_path):
    with LocalCluster(tmp_path, upkeep=FIRST) as cluster:
        spec = msgspec.structs.replace(cluster.spec, founding_version=versions.NEWEST)
    with LocalCluster(tmp_path, spec=spec, upkeep=FIRST) as cluster:
        cluster.stop(next(one for one in cluster.board.members if one != cluster.leader().spec.id))
        leader = cluster.leader()
        leader._require_open().duties.versions.supported = lambda _peers, _now: versions.FIRST
        leader.set_overrides(msgspec.structs.replace(spec, upkeep=NEWEST).overrides)
        cluster.wait_for_version(versions.NEWEST)
