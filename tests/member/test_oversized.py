"""Whatever a member accepted, it can store, read, hash, send and open again, with its default memory."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from etcray.member import opened as opened_module
from etcray.member import storage
from etcray.member.storage import MemberStorage
from etcray.protocol.member import BackupRequest, HashKVRequest, HistoryRowsRequest, encode
from etcray.protocol.spec import Upkeep
from etcray_storage.proto.rpc_pb2 import CompactionRequest, PutRequest
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import CommandKind
from tests.member.local_cluster import STEADY, LocalCluster
from tests.member.oversized import Writer, large_response, long_keys
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def failures(monkeypatch):
    found = []
    monkeypatch.setattr(opened_module.OpenMember, "fail", lambda _, error: found.append(error))
    monkeypatch.setattr(opened_module.OpenMember, "request_failed", lambda _, error: found.append(error))
    yield
    assert found == []


def hash_of(member, revision):
    reply = member.hash_kv(encode(HashKVRequest(revision)))
    assert (reply.error, reply.hash_revision) == (0, revision)
    return reply.hash


def many_long_keys(writer):
    writer.put_long_keys(3_000, 30_000)


@pytest.mark.parametrize(
    ("write", "version"),
    [
        pytest.param(long_keys, versions.NEWEST, marks=pytest.mark.long(part="larger")),
        pytest.param(many_long_keys, versions.NEWEST, marks=pytest.mark.long(part="costly")),
        (large_response, 4),
    ],
    ids=["1 MB keys, deleted", "30 kB keys", "50 MB in a session"],
)
def test_what_was_accepted_goes_through_every_operation(tmp_path, monkeypatch, write, version):
    monkeypatch.setattr(storage, "LOG_CATCH_UP_ENTRIES", 0)
    writer = Writer(tmp_path, version)
    with writer.cluster as cluster:
        write(writer)
        leader, revision = cluster.leader(), cluster.leader().status().revision
        expected = hash_of(leader, revision)
        verifier = writer.opened.storage.tables.verifier(writer.opened.storage._find_difference)
        wait_for(lambda: verifier.step() or None, "a pass of the verifier")
        copied = 1
        while copied < revision:
            copied = leader.history_rows(encode(HistoryRowsRequest(copied, 1 << 22, 0))).through_revision
        assert leader.backup(encode(BackupRequest(0, 0, 1))).size_bytes > 0
        leader.defragment()
        joined = cluster.board.members[cluster.add("m2")]
        wait_for(lambda: joined.status().revision == revision or None, "the snapshot")
        assert writer.opened.peers.peer(joined.spec.id).snapshots_sent
        assert hash_of(joined, revision) == expected
        assert writer.command(CommandKind.COMPACT, CompactionRequest(revision=revision)) == 0
        leader.defragment()
    with LocalCluster(tmp_path, spec=cluster.spec) as again:
        assert again.get(b"/config") == b"kept"
        assert hash_of(again.leader(), revision) == expected


@pytest.mark.long(part="costly")
@pytest.mark.parametrize(("name", "listed"), [("long_keys", None), ("large_response", b"yes")])
def test_a_directory_that_2d906fa4_could_not_open_serves(tmp_path, name, listed):
    with tarfile.open(Path(__file__).with_name(f"{name}_by_2d906fa4.tar.xz")) as tar:
        tar.extractall(tmp_path, filter="data")
    for _ in range(2):
        with LocalCluster(tmp_path, 1, STEADY, upkeep=Upkeep(cluster_version=4)) as cluster:
            assert (cluster.get(b"/config"), cluster.get(b"/listed")) == (b"kept", listed)
            hash_of(cluster.leader(), cluster.leader().status().revision)


def test_small_entries_that_copy_large_values_wait_for_the_tables(tmp_path, monkeypatch):
    monkeypatch.setattr(storage, "UNFLUSHED_BYTES_MAX", 2_000_000)
    monkeypatch.setattr(MemberStorage, "is_flush_due", lambda _: False)
    writer = Writer(tmp_path, versions.NEWEST)
    with writer.cluster:
        writer.put({b"key": bytes(1_100_000)})
        for _ in range(6):
            assert writer.command(CommandKind.PUT, PutRequest(key=b"key", ignore_value=True)) == 0
            assert writer.opened.applier.machine.unflushed_bytes < 3_000_000
