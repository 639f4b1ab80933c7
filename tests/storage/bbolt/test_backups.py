"""A member's files: whole revisions, whatever is written meanwhile, and no room taken for longer than
needed."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray.member.member import Member
from etcray.member.snapshots import backups
from etcray.protocol.member import BackupPiece, BackupRequest, Outcome, encode
from etcray_storage.bbolt import buckets
from etcray_storage.bbolt.reader import Database
from etcray_storage.bbolt.saving import SaveFailedError
from etcray_storage.errors import StorageFullError
from etcray_storage.files import disk_space
from etcray_storage.protocol.limits import DISK_FREE_LOW_BYTES
from tests.member.local_cluster import LocalCluster, put_batch
from tests.this_process import open_files_in
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

SESSION = 9


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster(tmp_path / "cluster", 1) as one:
        one.open_session(SESSION)
        yield one


def ask(member: Member, number: int = 0, offset: int = 0, bytes_max: int = 100_000) -> BackupPiece:
    return member.backup(encode(BackupRequest(number, offset, bytes_max)))


def fetch(member: Member, path: Path) -> BackupPiece:
    """The whole file, and let it go."""
    piece = first = ask(member)
    assert (first.outcome, first.problem) == (Outcome.ANSWERED, "")
    content = piece.piece
    while len(content) < first.size_bytes:
        content += ask(member, first.number, len(content)).piece
    path.write_bytes(content)
    assert ask(member, first.number, 0, 0).problem == ""
    return first


def changes_of(path: Path) -> list[buckets.Change]:
    with Database(path) as database:
        return [buckets.read_change(*pair) for pair in database.pairs(buckets.KEY)]


def test_a_file_has_everything_that_was_answered_and_whole_revisions(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    """Each batch is one entry, whose puts have revisions of their own, without a gap."""
    member = cluster.leader()
    answered = 0
    stop = threading.Event()

    def write() -> None:
        nonlocal answered
        while not stop.is_set():
            pairs = {b"key%d" % number: b"%d" % answered for number in range(50)}
            cluster.propose(put_batch(SESSION, answered + 1, pairs, acknowledged=answered))
            answered += 1

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for _ in range(2):
            before = answered
            fetch(member, tmp_path / "db")
            changes = changes_of(tmp_path / "db")
            assert [change.main for change in changes] == list(range(2, len(changes) + 2))
            assert len(changes) >= 50 * before
            assert answered > before + 1, "nobody could write meanwhile"
    finally:
        stop.set()
        writer.join()


def open_files(member: Member) -> int:
    """Deleted ones of this process in the member's directory."""
    return sum("(deleted)" in name for name in open_files_in(member.spec.data_directory))


def test_files_are_let_go(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    member = cluster.leader()
    fetch(member, tmp_path / "db")
    assert open_files(member) == 0
    held = [ask(member).number for _ in range(backups.BACKUPS_MAX)]
    assert open_files(member) == len(held)
    assert ask(member).outcome is Outcome.BUSY
    monkeypatch.setattr(backups, "BACKUP_IDLE_SECONDS", 0.0)
    wait_for(lambda: open_files(member) == 0 or None, "files that nobody asks for")
    assert ask(member, held[0]).problem == "the client did not request the next chunk in time"
    assert not [path for path in Path(member.spec.data_directory).rglob("*") if "backup" in path.name]


@pytest.mark.parametrize(
    "error", [StorageFullError("no space left on device"), SaveFailedError("it was killed")]
)
def test_whatever_goes_wrong_is_told_and_the_member_goes_on(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, error: Exception
) -> None:
    def fail(*_: object) -> Path:
        raise error

    member = cluster.leader()
    with monkeypatch.context() as patch:
        patch.setattr(backups.Saving, "wait", fail)
        assert ask(member).problem == str(error)
    fetch(member, tmp_path / "db")


def test_a_backup_leaves_the_room_that_writes_need(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With less than that, the alarm of a full disk would refuse puts."""
    monkeypatch.setattr(disk_space, "free_bytes", lambda _: DISK_FREE_LOW_BYTES)
    assert ask(cluster.leader()).problem.startswith("no space left on device")


def test_a_member_that_closes_ends_what_it_began(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The process would go on for minutes, and nobody could wait for it."""
    slow = tmp_path / "slow"
    slow.write_text("#!/bin/sh\nexec sleep 120\n")
    slow.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(slow))
    member = cluster.leader()
    opened = member._require_open()
    pieces: list[BackupPiece] = []
    asking = threading.Thread(target=lambda: pieces.append(ask(member)))
    asking.start()
    wait_for(lambda: opened.backups._saving, "a process")
    opened.backups.close()
    asking.join(10)
    # With neither a piece nor a problem, the gateway tries the next member, and then says UNAVAILABLE.
    assert [(reply.piece, reply.problem) for reply in (pieces[0], ask(member))] == [(b"", "")] * 2
