"""What a cluster has after `--from-backup` or `--from-snapshot`, with real members and a real history."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.config.option_table import UNSET
from etcray.config.options import LaunchOptions, check_options
from etcray.errors import OptionsError
from etcray.launching.launch import launch
from etcray.launching.preparation import restoring
from etcray.launching.preparation.restoring import BackupMoment
from etcray.protocol.spec import ClusterSpec, SourceSpec, Timing
from etcray.runtime import state_file
from etcray_storage.backup import Point
from etcray_storage.backup.choosing import find
from etcray_storage.backup.manifests import Users
from etcray_storage.backup.restoring import restore_history
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import Compaction, Gap
from etcray_storage.history.store import HistoryStore
from etcray_storage.lineage import REVISION_AT_EPOCH
from etcray_storage.proto.auth_pb2 import User
from etcray_storage.protocol.commands import OWN, ReadKind, decode_credentials, read_by
from tests.cluster.test_launch_checks import make_spec
from tests.history.local_history import rows_from, serving_history
from tests.history.model import Model, all_rows, expected_rows, open_store, states_of
from tests.member.local_cluster import LocalCluster
from tests.storage.backup.test_backups import back_up, pairs_at
from tests.storage.bbolt.states import Stored, state_of
from tests.storage.bbolt.test_backups import fetch
from tests.storage.bbolt.test_restore import pair, write

pytestmark = pytest.mark.slow

BUMP = LaunchOptions(bump_revision=10**12, mark_compacted=True)
PLAIN = LaunchOptions(bump_revision=0)


def stage(
    source: str | BackupMoment, directory: Path, options: LaunchOptions, /, **fields
) -> tuple[ClusterSpec, str]:
    """The new cluster, and what the user is told."""
    directory.mkdir()
    new = restoring.founded_by_first(make_spec(directory))
    timing = Timing(heartbeat_ms=30, election_ms=200)
    new = msgspec.structs.replace(new, members=new.members[:1], timing=timing, **fields)
    told: list[str] = []
    new = restoring.restore(source, new, directory, told.append, options)
    return new, "\n".join(told)


def restore(
    source: str | BackupMoment, directory: Path, options: LaunchOptions, /, **fields
) -> tuple[ClusterSpec, str]:
    new, told = stage(source, directory, options, **fields)
    restoring.move_in(new, directory)
    return new, told


def tables_of(spec: ClusterSpec) -> Stored:
    return Stored(Path(spec.members[0].data_directory) / "tables", restoring._listed(spec))


@contextmanager
def history_at(directory: Path, point: Point, target: Path) -> Iterator[HistoryStore]:
    restore_history(find(directory, point, str), target, "cafe", 10**9)
    store = open_store(target)
    try:
        assert store.verify() == store.damage == []
        yield store
    finally:
        store.close()


@pytest.mark.parametrize("revision", [1, 2, 20, 21, 33, 55])
def test_the_history_has_every_row_up_to_the_restored_revision(store, model, tmp_path, revision) -> None:
    store.append(model.batch(55, 56)._replace(compactions=[Compaction(15, model.rows[20].time_ms)]))
    back_up(store, tmp_path / "b", model.time_ms)
    with history_at(tmp_path / "b", Point(revision=revision), tmp_path / "new") as new:
        assert (new.position, new.status().gaps) == (revision, [])
        assert all_rows(new) == expected_rows([row for row in model.rows if row.main <= revision])
        new.append(model.batch(revision, 61))
        new.seal()
        assert all_rows(new) == expected_rows(model.rows)


def test_the_history_keeps_its_base_and_its_gaps(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    store.retention = Retention(revisions=14)
    store.forget()
    model.grow(random.Random(6), 40)
    base = store.begin_base(80)
    base.add(model.compacted(80))
    base.finish()
    store.append(model.batch(80, 90))
    back_up(store, tmp_path / "b", model.time_ms)
    for revision, gaps in ((41, [Gap(1, 40)]), (50, [Gap(1, 40)]), (85, [Gap(1, 40), Gap(56, 79)])):
        with history_at(tmp_path / "b", Point(revision=revision), tmp_path / f"at{revision}") as new:
            assert new.status().gaps == gaps
            assert states_of(new, {41, revision}) == {at: model.pairs(at) for at in (41, revision)}


@pytest.mark.parametrize("options", [PLAIN, BUMP], ids=["plain", "bumped"])
def test_sql_continues_from_the_compacted_past(store, model, tmp_path, options) -> None:
    store.append(model.batch(55, 61)._replace(compactions=[Compaction(50, model.time_ms + 5)]))
    back_up(store, tmp_path / "b", model.time_ms + 9)
    spec, _ = restore(BackupMoment(str(tmp_path / "b")), tmp_path / "here", options)
    assert [(one.cluster_id, one.revision) for one in spec.ancestors] == [("cafe", 61)]
    assert spec.ancestors[0].bump == options.bump_revision
    revision = 61 + options.bump_revision
    with tables_of(spec) as stored:
        state = state_of(stored, 20)
    assert (state.revision, min(state.pairs)) == (revision, revision if options is BUMP else 50)
    assert state.pairs[revision] == pairs_at(model, 61)
    with (
        LocalCluster(tmp_path / "here", spec=spec) as cluster,
        serving_history(cluster, tmp_path / "here" / "history") as service,
    ):
        cluster.open_session(3)
        cluster.put(3, 1, b"new", b"1")
        expected = [(row.main, row.key, row.time_ms) for row in model.rows]
        sql = "SELECT mod_revision, key, epoch_ms(committed_at) FROM history ORDER BY 1, sub_revision"
        *past, last = rows_from(service, sql)
        assert (past, last[:2]) == (expected, (revision + 1, b"new"))
        compactions = {one for (one,) in rows_from(service, "SELECT revision FROM compactions")}
        assert compactions == ({50, revision} if options is BUMP else {50})
        assert service.status().gaps == []


def test_a_bumped_snapshot_keeps_its_past_for_sql(tmp_path: Path) -> None:
    changes = [pair(b"a", 2), pair(b"a", 3, create_revision=2, version=2)]
    file = write(tmp_path / "etcd.db", {b"key": changes, b"meta": []})
    spec, told = restore(str(file), tmp_path / "here", BUMP)
    assert "bumped the revision to 1,000,000,000,003" in told
    with tables_of(spec) as stored:
        assert state_of(stored, 3).pairs == {10**12 + 3: [(b"a", 2, 3, 2, b"v", 0)]}
    with (
        LocalCluster(tmp_path / "here", spec=spec) as cluster,
        serving_history(cluster, tmp_path / "here" / "history") as service,
    ):
        cluster.open_session(3)
        cluster.put(3, 1, b"a", b"1")
        sql = "SELECT mod_revision, version FROM history ORDER BY 1"
        assert rows_from(service, sql) == [(2, 1), (3, 2), (10**12 + 4, 3)]


def revision_after(source: str | BackupMoment, directory: Path, options=UNSET, **fields) -> int:
    spec, _ = restore(source, directory, options, **fields)
    with tables_of(spec) as stored:
        assert stored.machine.revision == spec.ancestors[-1].revision + spec.ancestors[-1].bump
        return stored.machine.revision


def test_each_restore_begins_above_the_original_and_above_the_restores_before_it(store, tmp_path) -> None:
    back_up(store, tmp_path / "b", 5_000)
    with LocalCluster(tmp_path / "old", 1) as cluster:
        cluster.open_session(3)
        fetch(cluster.leader(), tmp_path / "snapshot")
    newest, snapshot = BackupMoment(str(tmp_path / "b")), str(tmp_path / "snapshot")
    sources = [newest, snapshot, newest._replace(revision=20), newest]
    firsts = [revision_after(source, tmp_path / str(number)) for number, source in enumerate(sources)]
    assert REVISION_AT_EPOCH <= firsts[0] < firsts[1] < firsts[2] < firsts[3]
    assert revision_after(snapshot, tmp_path / "kept", PLAIN) == 1


def test_a_snapshot_of_etcd_and_a_copy_keep_their_revision(store, tmp_path) -> None:
    members = [(b"1", b'{"id":1,"peerURLs":["http://localhost:2380"]}')]
    file = write(tmp_path / "etcd.db", {b"key": [pair(b"a", 2)], b"members": members, b"meta": []})
    assert revision_after(str(file), tmp_path / "imported") == 2
    back_up(store, tmp_path / "b", 5_000)
    source = BackupMoment(str(tmp_path / "b"))
    copy, _ = restore(source, tmp_path / "copy", UNSET, source=SourceSpec(endpoints="old:2379"))
    assert (copy.ancestors[-1].revision, copy.ancestors[-1].bump) == (55, 0)


@pytest.mark.parametrize("is_enabled", [True, False])
def test_users_come_from_the_newest_backup(store, model, tmp_path, is_enabled) -> None:
    def users(enabled: bool, password: bytes) -> Users:
        revision = 3 if password == b"old" else 4
        return Users(
            enabled, revision, (User(name=b"root", password=password, roles=["root"]).SerializeToString(),)
        )

    back_up(store, tmp_path / "b", 5_000, users=users(not is_enabled, b"old"))
    store.append(model.batch(55, 61))
    back_up(store, tmp_path / "b", 6_000, users=users(is_enabled, b"new"))
    spec, told = restore(BackupMoment(str(tmp_path / "b"), revision=30), tmp_path / "here", PLAIN)
    with tables_of(spec) as stored:
        answer = stored.machine.read(*read_by((OWN, 0, 0, 0), ReadKind.CREDENTIALS, b"root"))
    root = decode_credentials(answer.body)
    assert (root.is_enabled, root.password_hash) == (is_enabled, b"new")
    assert ("authentication is enabled" if is_enabled else "warning: authentication is disabled") in told
    assert "warning: the original cluster reached revision 61" in told


def test_without_a_history_none_is_restored(store: HistoryStore, tmp_path: Path) -> None:
    back_up(store, tmp_path / "b", 5_000)
    _, told = restore(BackupMoment(str(tmp_path / "b")), tmp_path / "here", LaunchOptions(history=False))
    assert "SQL history in the backup is not restored" in told
    assert [path.name for path in (tmp_path / "here").iterdir()] == ["member1"]


def test_the_next_launch_finishes_moving_the_history(store, tmp_path, monkeypatch) -> None:
    """But not for a restore that was killed before its cluster existed."""
    back_up(store, tmp_path / "b", 5_000)
    directory, source = tmp_path / "here", BackupMoment(str(tmp_path / "b"))
    stage(source, directory, PLAIN)
    restoring.clear(directory)
    directory.rmdir()
    spec, _ = stage(source, directory, PLAIN)
    with monkeypatch.context() as patch:
        patch.setattr(restoring, "_move_history", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            restoring.move_in(spec, directory)
    restoring.clear(directory)
    assert sorted(path.name for path in directory.iterdir()) == ["history", "member1"]
    assert state_file.load(directory, "here") == spec


class Restored(Exception):
    pass


def test_the_flags_of_up_reach_the_restore(store: HistoryStore, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))
    told: list[str] = []

    def tell(line: str) -> None:
        told.append(line)
        if "--no-history" in line:
            raise Restored

    monkeypatch.setattr("etcray.cli.cluster.up.run", lambda options, *_, **__: launch(options, tell))
    back_up(store, tmp_path / "b", 5_000)
    (tmp_path / "b" / "backup-00000002.json").write_text("half")
    words = ["up", f"--data-dir={tmp_path}", "--listen=127.0.0.1:0", f"--from-backup={tmp_path / 'b'}"]
    words += ["--bump-revision=100", "--mark-compacted", "--no-history"]
    assert "Pass --accept-data-loss" in str(CliRunner().invoke(app, words).exception)
    assert isinstance(CliRunner().invoke(app, [*words, "--accept-data-loss"]).exception, Restored)
    assert "warning: backup-00000002.json is damaged" in told
    assert "bumped the revision to 155 and marked it compacted" in told


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"from_snapshot": "f", "bump_revision": 5}, "--mark-compacted is required"),
        ({"from_snapshot": "f", "mark_compacted": True}, "needs a --bump-revision above 0"),
        ({"from_snapshot": "f", "bump_revision": -1, "mark_compacted": True}, "must be from 0 to"),
        ({"from_snapshot": "f", "bump_revision": 1 << 63, "mark_compacted": True}, "must be from 0 to"),
        ({"bump_revision": 5, "mark_compacted": True}, "--bump-revision needs --from-snapshot or"),
        ({"accept_data_loss": True}, "--accept-data-loss needs --from-snapshot or"),
        ({"from_snapshot": "f", "from_backup": BackupMoment("d")}, "cannot be combined"),
    ],
)
def test_options_that_would_have_no_effect_are_refused(options, message) -> None:
    with pytest.raises(OptionsError, match=message):
        check_options(LaunchOptions(**options))
