"""Under a path that the user names, etcray removes and replaces only what it wrote."""

from __future__ import annotations

import os
import shutil
import stat
from pathlib import Path

import pyarrow as pa
import pytest

from etcray.cli.history import tables
from etcray.gateway.tls import own_certificate
from etcray.launching.preparation import restoring
from etcray.protocol.spec import ClientTls
from etcray.runtime import authority, state_file
from etcray.support.tls_files import TlsFileError
from etcray_bench.commands import running
from etcray_bench.errors import LaboratoryError
from etcray_storage.backup import Point, directories, inventory, writing
from etcray_storage.backup.choosing import find
from etcray_storage.backup.manifests import path_of, read_backups
from etcray_storage.history.manifest import PARTS
from etcray_storage.history.requests import RequestLog
from etcray_storage.history.store import HistoryStore
from etcray_storage.log.segment import remove_database
from tests.benchmarks.laboratory.synthetic import sample, write_run
from tests.history.model import Model, open_store
from tests.member.local_cluster import LocalCluster
from tests.storage.backup.test_backups import back_up

pytestmark = pytest.mark.slow


def plant(directory: Path, *names: str) -> set[Path]:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text("mine")
    return {directory / name for name in names}


def assert_untouched(planted: set[Path]) -> None:
    assert [path for path in planted if not path.is_file() or path.read_bytes() != b"mine"] == []


def files_in(directory: Path) -> set[Path]:
    return {path for path in directory.rglob("*") if path.is_file()}


def files_of_the_newest(directory: Path) -> set[Path]:
    backup = read_backups(directory)[0][-1]
    own = {path_of(directory, backup.number), directory / "LOCK", directory / inventory.NAME}
    return own | {directory / PARTS / part.name for part in backup.parts}


def test_a_backup_directory(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    """Even names that etcray would choose itself. They disturb neither retention nor a restore."""
    directory = tmp_path / "b"
    planted = plant(
        directory,
        *("backup-2026-12-01.db", "backup-notes.txt", "backup-20261201.json", "backup-old/db", "LOCK"),
        *("backup-00000001.json.new", "parts/list.csv", "parts/more/x", "parts/20261201-1-2.parquet"),
        *("parts/00000002-2-20.parquet", "parts/00000002-21-41.new"),
    )
    first = back_up(store, directory, 1, keep=1)
    copy = Path(shutil.copy(path_of(directory, first.backup.number), directory / "backup-20261202.json"))
    store.append(model.batch(55, 61))
    second = back_up(store, directory, 2, keep=1)
    assert_untouched(planted)
    assert files_in(directory) == planted | {copy} | files_of_the_newest(directory)
    found = find(directory, Point(), str)
    assert (found.backup.number, found.revision, found.warnings, second.warnings) == (4, 61, (), [])


class Killed(BaseException):
    pass


STEPS = {
    "syncing a part": (directories, "sync_file"),
    "renaming a part": (directories, "publish"),
    "writing the tail": (writing, "write_part"),
    "before the manifest": (writing, "Backup"),
    "retention": (directories, "sync_directory"),
}


@pytest.mark.parametrize("step", STEPS)
def test_the_files_of_an_interrupted_backup_are_removed(store, model, tmp_path, monkeypatch, step) -> None:
    def kill(*_: object, **__: object) -> None:
        raise Killed

    back_up(store, tmp_path / "b", 1)
    store.seal()
    store.append(model.batch(55, 57))
    store.seal()
    store.append(model.batch(57, 59))
    with monkeypatch.context() as patch:
        patch.setattr(*STEPS[step], kill)
        with pytest.raises(Killed):
            back_up(store, tmp_path / "b", 2, keep=1)
    store.append(model.batch(59, 61))
    back_up(store, tmp_path / "b", 3, keep=1)
    assert files_in(tmp_path / "b") == files_of_the_newest(tmp_path / "b")


@pytest.mark.parametrize("removed", [inventory.NAME, "backup-00000001.json"])
def test_unused_parts_are_removed_if_either_record_of_them_is_left(store, model, tmp_path, removed) -> None:
    """Earlier versions wrote no inventory, and users delete manifests by hand."""
    back_up(store, tmp_path / "b", 1)
    (tmp_path / "b" / removed).unlink()
    store.append(model.batch(55, 61))
    back_up(store, tmp_path / "b", 2, keep=1)
    assert files_in(tmp_path / "b") == files_of_the_newest(tmp_path / "b")


def test_the_history_directory(tmp_path: Path) -> None:
    open_store(tmp_path).close()
    planted = plant(
        tmp_path,
        *("manifest.json.bak", "tail-of-log.txt", "parts/export.parquet", "parts/copies/x"),
        *("requests/export.parquet", "requests/notes.new"),
    )
    left = plant(tmp_path, "manifest.json.new", "tail-00000009.rows", "requests/0000000004.new")
    left |= plant(tmp_path / PARTS, "00000003-2-9.new", "00000003-base-9.parquet", "00000003-0.keys")
    open_store(tmp_path).close()
    requests = RequestLog(tmp_path, 1 << 20)
    assert requests.snapshot().files == []
    requests.close()
    assert_untouched(planted)
    assert not left & files_in(tmp_path)


def test_a_history_without_its_manifest_says_so(store: HistoryStore, tmp_path: Path) -> None:
    shutil.copytree(store.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("manifest.json"))
    plant(tmp_path / "copy", "tail-whatever.txt")
    again = open_store(tmp_path / "copy")
    again.close()
    assert "manifest.json is missing" in again.damage[0]


def test_a_member_directory(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        member = cluster.leader().spec
        cluster.stop(member.id)
        directory = Path(member.data_directory)
        planted = plant(directory, "backups/monday.db", "notes.txt")
        planted |= plant(directory / "tables", "mvcc-notes.txt", "mvcc-00000000.duckdb.bak")
        left = plant(directory, "backups/db", "backups/snapshot-2-9.tar")
        cluster.start(member.id)
        cluster.leader()
    assert_untouched(planted)
    assert not left & files_in(directory)


def test_a_copy_of_a_log_segment(tmp_path: Path) -> None:
    planted = plant(tmp_path, "1.duckdb.bak", "1.duckdb.wal.bak")
    plant(tmp_path, "1.duckdb", "1.duckdb.wal", "1.duckdb.wal.checkpoint")
    remove_database(tmp_path / "1.duckdb")
    assert files_in(tmp_path) == planted


def test_the_staging_directory_of_a_restore(tmp_path: Path) -> None:
    planted = plant(tmp_path / state_file.RESTORING, "snapshot.db")
    plant(tmp_path / state_file.RESTORING, "member1/identity.json", "history/manifest.json")
    restoring.clear(tmp_path)
    assert files_in(tmp_path) == planted


def test_the_directory_of_auto_tls(tmp_path: Path) -> None:
    cert, key = tmp_path / ".tls" / "cert.pem", tmp_path / ".tls" / "key.pem"
    tls, issuer = ClientTls(cert_file=str(cert), key_file=str(key)), authority.found("jobs")
    planted = plant(tmp_path, ".tls/client.pem", ".tls/key.pem")
    with pytest.raises(TlsFileError, match=r"key.pem, which etcray did not write"):
        own_certificate.ensure(tls, issuer, [])
    assert_untouched(planted)
    key.unlink()
    own_certificate.ensure(tls, issuer, [])
    first = cert.read_text()
    own_certificate.ensure(tls, issuer, ["another.example"])
    assert cert.read_text() != first
    assert_untouched(planted - {key})


def test_sql_output_keeps_links_modes_and_pipes(tmp_path: Path) -> None:
    table, real, link, pipe = pa.table({"n": [1]}), tmp_path / "real", tmp_path / "link", tmp_path / "pipe"
    real.touch(mode=0o600)
    link.symlink_to(real)
    os.mkfifo(pipe)
    tables.write(table, "csv", str(link))
    assert (link.is_symlink(), stat.S_IMODE(real.stat().st_mode)) == (True, 0o600)
    assert real.read_text().split() == ["n", "1"]
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        tables.write(table, "csv", str(pipe))
        assert reader.read() == real.read_bytes()
    assert set(tmp_path.iterdir()) == {real, link, pipe}


def test_experiment_reports(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcray_bench.report.page.describe", lambda run: run)  # plots are slow to draw
    monkeypatch.setattr("etcray_bench.report.page._section", lambda run: "")
    results, page = tmp_path / "results.duckdb", tmp_path / "results.html"
    write_run(results, "gateways", [{"gateways": 1, "workload": "put", "clients": 64}], lambda _: [sample(9)])
    planted = plant(tmp_path, page.name)
    with pytest.raises(LaboratoryError, match="is not an etcray report"):
        running.report(str(results), None)
    assert_untouched(planted)
    with pytest.raises(LaboratoryError, match="is a DuckDB database"):
        running.report(str(results), results)
    with pytest.raises(LaboratoryError, match="is a DuckDB database"):
        running.compare(str(results), str(results), results)
    running.report(str(results), page)
    running.report(str(results), None)
    assert "etcray laboratory" in page.read_text()
