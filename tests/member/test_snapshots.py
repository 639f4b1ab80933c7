"""Snapshots that meet each other, or trouble, on their way. The plain case is in `test_member`."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec
import pytest

from etcray.member.opened import OpenMember
from etcray.member.snapshots import installer as snapshot_installer
from etcray.protocol.envelope import (
    StreamChunk,
    StreamChunkReply,
    encode,
)
from etcray.protocol.spec import Upkeep
from etcray_storage.files import disk_space
from etcray_storage.mvcc.tables.snapshots.snapshot_stream import parts_of
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import Payload, encode_batch, encode_payload
from etcray_storage.protocol.types import MemberId, SnapshotMeta
from tests.member.local_cluster import STEADY, LocalCluster, put_batch
from tests.waiting import WAIT_SECONDS, wait_for

pytestmark = pytest.mark.slow

SESSION = 77


def opened(cluster: LocalCluster, member: MemberId) -> OpenMember:
    found = cluster.board.members[member]._opened
    assert found is not None
    return found


def newest_stream(leader: OpenMember, recipient: MemberId) -> list[StreamChunk]:
    leader.storage.flush()
    return list(leader.sender._chunks(recipient, parts_of(leader.storage.tables, 0)))


def test_a_newer_snapshot_does_not_take_the_place_of_one_that_was_accepted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # What the simulation found: 1. The core of a lagging member accepts snapshot X; the job that installs it
    # waits. 2. A newer snapshot Y arrives whole, and takes the place of X's file. 3. The install finds no
    # file, and the member ends.
    monkeypatch.setattr("etcray.member.storage.LOG_CATCH_UP_ENTRIES", 5)
    with LocalCluster(tmp_path / "data") as cluster:
        cluster.open_session(SESSION)
        leader = cluster.leader().spec.id
        lagging = next(spec.id for spec in cluster.spec.members if spec.id != leader)
        cluster.isolate(lagging)
        expected = {b"key%d" % number: b"value" for number in range(1, 101)}
        for sequence, key in enumerate(expected, start=1):
            cluster.put(SESSION, sequence, key, b"value")
        cluster.trim_logs()

        may_install = threading.Event()

        def hold_up() -> None:
            may_install.wait(WAIT_SECONDS)

        assert opened(cluster, lagging).maintainer.submit(hold_up)
        cluster.heal()
        installer = opened(cluster, lagging).installer
        accepted = wait_for(lambda: installer._accepted, "an accepted snapshot")
        cluster.put(SESSION, 101, b"last", b"one")
        leading = opened(cluster, cluster.leader().spec.id)
        assert leading.applier.machine.applied_index > accepted.index
        assert not installer.receive_stream(encode(newest_stream(leading, lagging)[0])).is_taken

        may_install.set()
        assert cluster.wait_until_equal() == expected | {b"last": b"one"}


def test_nothing_is_forgotten_of_the_log_between_a_snapshots_state_and_the_reset(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # What the simulation found: 1. A member has entries that are not committed, and accepts a snapshot of
    # about the same index. 2. Its state is in place, the log is not reset to it yet. 3. The flusher finds
    # that the tables hold more than the log has to keep, and tells the core, which never came that far: the
    # member ends.
    monkeypatch.setattr("etcray.member.storage.LOG_CATCH_UP_ENTRIES", 5)
    with LocalCluster(tmp_path) as cluster:
        cluster.open_session(SESSION)
        deposed = cluster.leader().spec.id
        member = opened(cluster, deposed)
        cluster.isolate(deposed)
        for sequence in range(1, 41):
            lost = encode_batch(put_batch(SESSION, sequence, {b"lost": b"value"}))
            member.driver.propose(encode_payload(Payload(0, [lost])))
        expected = {b"key%d" % number: b"value" for number in range(1, 31)}
        for sequence, key in enumerate(expected, start=101):
            cluster.put(SESSION, sequence, key, b"value")
        cluster.trim_logs()

        met: list[tuple[int, BaseException | None]] = []
        reset_log = member.driver.reset_log

        def flush_before_reset(meta: SnapshotMeta) -> None:
            try:
                member.storage.flush()
                met.append((member.storage.log.last_index, None))
            except AssertionError as error:
                met.append((member.storage.log.last_index, error))
            reset_log(meta)

        monkeypatch.setattr(member.driver, "reset_log", flush_before_reset)
        cluster.heal()
        last, error = wait_for(lambda: met[0] if met else None, "a reset of the log")
        assert cluster.wait_until_equal() == expected
        assert error is None
        assert last > 20, "the log was reset before"


class Pair(NamedTuple):
    """A leader, and a follower to which a test hands chunks."""

    leader: OpenMember
    follower: OpenMember

    def stream(self) -> list[StreamChunk]:
        return newest_stream(self.leader, self.follower.member)

    def send(self, *chunks: StreamChunk) -> StreamChunkReply:
        """The reply to the last one."""
        replies = [self.follower.installer.receive_stream(encode(chunk)) for chunk in chunks]
        return replies[-1]

    def building(self) -> list[Path]:
        return list(self.follower.directory.path.glob("tables/mvcc-stream.*"))


@pytest.fixture
def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    monkeypatch.setattr("etcray.member.snapshots.sender.STREAM_CHUNK_BYTES", 500)
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        cluster.open_session(SESSION)
        cluster.put(SESSION, 1, b"key", b"value")
        leader = cluster.leader().spec.id
        follower = next(spec.id for spec in cluster.spec.members if spec.id != leader)
        both = Pair(opened(cluster, leader), opened(cluster, follower))
        yield both
    assert not both.building()


def test_a_chunk_that_was_changed_in_transit_ends_its_stream(pair: Pair) -> None:
    chunks = pair.stream()
    changed = msgspec.structs.replace(chunks[1], data=memoryview(bytes(chunks[1].data[:-1]) + b"\xaa"))
    assert pair.send(chunks[0]).is_taken
    assert not pair.send(changed).is_taken
    assert not pair.building()
    assert not pair.send(*chunks[1:]).is_taken
    assert pair.send(*chunks).complete is not None


def test_late_and_repeated_chunks_do_not_disturb_a_stream(pair: Pair) -> None:
    earlier, chunks = pair.stream(), pair.stream()
    assert pair.send(*earlier[:2], *chunks[:2]).is_taken
    for stray in (earlier[2], chunks[1], chunks[3]):
        assert not pair.send(stray).is_taken
    assert pair.send(*chunks[2:]).complete is not None
    assert not pair.send(chunks[-1]).is_taken
    assert pair.follower.installer._verified


@pytest.mark.parametrize("sent", [2, None], ids=["unfinished", "never offered"])
def test_a_stream_that_was_given_up_is_removed(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, sent: int | None
) -> None:
    *first, last = pair.stream()[:sent]
    pair.send(*first)
    pair.follower.installer.poll()
    assert pair.building()
    monkeypatch.setattr(snapshot_installer, "ABANDONED_SECONDS", 0.0)
    assert pair.send(last).is_taken
    wait_for(lambda: not pair.building() or None, "the removal")
    assert not pair.follower.installer._verified


def test_a_member_without_room_says_so_and_catches_up_once_it_has_some(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.member.storage.LOG_CATCH_UP_ENTRIES", 5)
    with LocalCluster(tmp_path, upkeep=Upkeep(cluster_version=versions.NEWEST)) as cluster:
        cluster.open_session(SESSION)
        wait_for(lambda: cluster.leader().status().cluster_version == versions.NEWEST or None, "the version")
        lagging = next(spec.id for spec in cluster.spec.members if spec.id != cluster.leader().spec.id)
        cluster.isolate(lagging)
        expected = {b"key%d" % number: b"value" for number in range(1, 31)}
        for sequence, key in enumerate(expected, start=1):
            cluster.put(SESSION, sequence, key, b"value")
        cluster.trim_logs()
        directory = opened(cluster, lagging).directory.path
        with monkeypatch.context() as full:
            full.setattr(disk_space, "free_bytes", lambda path: 0 if path == directory / "tables" else 2**40)
            cluster.heal()
            said = 'snapshot_refused reason="no space left on device'
            wait_for(lambda: said in (directory / "events.log").read_text() or None, "the event")
        assert cluster.wait_until_equal() == expected
