"""`etcray delete` removes only the data that it is asked to."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path

from typer.testing import CliRunner, Result

from etcray.cli.main import app
from etcray.runtime import state_file
from etcray_storage.files.data_directory import DataDirectory
from tests.launching.test_identity import store


def delete(data: Path, *words: str) -> Result:
    return CliRunner().invoke(app, ["delete", "--name=a", f"--data-dir={data}", *words])


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_deleting_needs_confirmation_and_a_stopped_cluster_and_keeps_foreign_files(tmp_path: Path) -> None:
    directory = tmp_path / "a"
    store(directory, "t", "member1")
    spec = store(directory, "t", "member2")
    state_file.save(directory, spec)
    (directory / "up.log").touch()
    (directory / "gateway-notes.log").touch()
    (directory / ".tls").mkdir()
    for name in ("cert.pem", "key.pem", "names"):
        (directory / ".tls" / name).touch()
    (directory / "notes").mkdir()
    (directory / "notes" / "mine.txt").touch()
    asked = delete(tmp_path)
    assert "nothing was deleted" in str(asked.exception)
    assert f"{directory}/member2 on this machine" in asked.stderr
    running = DataDirectory.open(directory / "member2", spec.cluster_id, spec.members[0].id, "a", "member2")
    assert "member2 is in use" in str(delete(tmp_path, "--yes").exception)
    running.close()
    assert {"cluster.json", "member1", "member2"} <= set(names(directory))
    assert delete(tmp_path, "--yes").stdout == "deleted\n"
    assert names(directory) == ["gateway-notes.log", "notes"]
    assert "no data of cluster a" in str(delete(tmp_path, "--yes").exception)


def test_replaced_members_and_another_cluster_are_deleted_separately(tmp_path: Path) -> None:
    directory = tmp_path / "a"
    store(directory, "own", "member1")
    state_file.set_aside(directory / "member1")
    store(directory, "own", "member2")
    other = store(directory, "other", "member3")
    assert "several clusters" in str(delete(tmp_path, "--yes").exception)
    for word in ("--replaced", f"--cluster-id={other.cluster_id:x}"):
        assert delete(tmp_path, word, "--yes").stdout == "deleted\n"
    assert names(directory) == ["member2"]


def test_foreign_files_inside_a_members_directory_are_kept_and_named(tmp_path: Path) -> None:
    directory, disk = tmp_path / "a", tmp_path / "other disk"
    store(directory, "t", "member1")
    member = directory / "member1"
    disk.mkdir()
    (member / "log").symlink_to(disk)
    (disk / "log-000000000001.journal").touch()
    mine = [
        member / name for name in ("backups/mine.db", "log/notes", "tables/mvcc-copy.duckdb", "todo/LOCK")
    ]
    for path in mine:
        path.parent.mkdir(exist_ok=True)
        path.write_text("mine")
    lines = delete(tmp_path, "--yes").stdout.splitlines()
    assert lines[1:] == [
        f"kept, because etcray did not write it: {path} on this machine"
        for path in (*mine[:3], mine[3].parent)
    ]
    assert {path.read_text() for path in mine} == {"mine"}
    assert names(member) == ["backups", "log", "tables", "todo"]
    assert names(disk) == ["notes"]


def test_deleting_follows_the_rules_of_nfs(tmp_path: Path, monkeypatch) -> None:
    """An exclusive lock needs write access, and a deleted file fills its folder until it is closed."""
    flock, rmdir = fcntl.flock, Path.rmdir

    def lock(file, how):
        if how & fcntl.LOCK_EX and fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise OSError(errno.EBADF, "Bad file descriptor")
        flock(file, how)

    def remove(folder):
        if any(Path(os.path.realpath(link)).parent == folder for link in Path("/proc/self/fd").iterdir()):
            raise OSError(errno.ENOTEMPTY, "Directory not empty")
        rmdir(folder)

    monkeypatch.setattr(fcntl, "flock", lock)
    monkeypatch.setattr(Path, "rmdir", remove)
    state_file.save(tmp_path / "a", store(tmp_path / "a", "t", "member1"))
    assert delete(tmp_path, "--yes").stdout == "deleted\n"
    assert not (tmp_path / "a").exists()
