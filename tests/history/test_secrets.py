"""Secrets with real members: what SQL, backups, restores and all files hold after erasure and redaction."""

import shutil
from contextlib import closing, contextmanager

import msgspec
import pytest
from typer.testing import CliRunner

from etcray.cli.history.erase import lines, make_request
from etcray.cli.main import app
from etcray.client import Put, Value
from etcray.config import history_options
from etcray.config.option_table import LaunchOptions
from etcray.config.options import merged
from etcray.errors import OptionsError
from etcray.history import cluster_reads, fetcher, service
from etcray.history.maintenance import control, current_values
from etcray.history.maintenance.erasing import erase_directory
from etcray.history.service import HistoryService
from etcray.launching.preparation.restoring import BackupMoment
from etcray.protocol.erasing import EraseRequest
from etcray.protocol.spec import NO_UPKEEP, HistorySpec
from etcray_storage.backup.manifests import read_backups
from etcray_storage.errors import DataDirectoryError, StorageFullError
from etcray_storage.history import rewriting
from etcray_storage.history.erasing import request_erasure
from tests.cluster.test_launch_checks import make_spec
from tests.history.local_history import LocalLink, ask_sql, rows_from, serving_history
from tests.history.model import Model, open_store
from tests.history.searching import files_with, secret
from tests.history.served import serving
from tests.history.test_erasing import rotated
from tests.member.local_cluster import LocalCluster
from tests.storage.backup.test_restoring import restore
from tests.waiting import wait_for

OLD, NEW = secret("old"), secret("new")
TABLES = ("history", "history_with_previous", "history_of('/s/a')", "kv", "kv_at(2)", "kv_as_of(now())")
TABLES += ("changes(1, 2)", "changes(2, 3)", "raft_log('m1')")


def tables_with(wanted, kv):
    return [table for table in TABLES if wanted in repr(kv.sql(f"FROM {table}").fetchall()).encode()]


def erase(served, key, **fields):
    reply = served.service.erase(EraseRequest(key=key, **fields))
    assert not reply.problem
    return reply


def back_up(served, directory, keep=None):
    reply = served.service.backup(str(directory), keep)
    assert not reply.problem
    return reply


@contextmanager
def restored(backups, directory, revision=None, **options):
    """Yields the keys of the restored member, its history, and what the user was told."""
    spec, told = restore(BackupMoment(str(backups), revision=revision), directory, LaunchOptions(**options))
    with (
        LocalCluster(directory, spec=spec) as cluster,
        serving_history(cluster, directory / "history") as sql,
    ):
        yield cluster.dump(cluster.leader().spec.id), sql, told


@pytest.mark.slow
def test_an_erased_secret_is_in_no_table_and_after_the_printed_steps_in_no_file(tmp_path):
    with serving(tmp_path, nodes=3) as served:
        kv, backups = served.kv, tmp_path / "backups"
        kv.put("/s/a", OLD)
        back_up(served, backups)
        assert kv.txn().compare(Value("/s/a") == OLD).then(Put("/s/a", NEW)).commit().succeeded
        kv.put("/public", "visible")
        assert tables_with(OLD, kv) == [table for table in TABLES if table not in ("kv", "kv_as_of(now())")]
        served.cluster.wait_until_equal()
        for member in served.cluster.board.members.values():
            member.defragment()  # writes the tables
        kv.put("/s/a", OLD)
        revision = kv.put("/s/a", NEW).revision
        served.cluster.wait_until_equal()
        found = " ".join(files_with(OLD, tmp_path))
        assert all(place in found for place in ("history/", "backups/", "/tables/", "/log/")), found

        reply = erase(served, b"/s/a", requested_by="ann@host")
        assert (reply.erased_values, reply.kept_values, reply.revision) == (3, 1, revision)
        assert tables_with(OLD, kv) == []
        record = "SELECT kind, key, range_end, before_revision, requested_by, erased_values FROM erasures"
        assert kv.sql(record).fetchall() == [("erase", b"/s/a", b"/s/a\0", revision + 1, "ann@host", 3)]
        for keys, count in (((b"/s/", b"/s0"), 1), ((b"/public", b"/s/a"), 0), ((b"/s/a\0", b""), 0)):
            assert len(rows_from(served.service, record, readable=[keys])) == count
        assert "kv" in tables_with(NEW, kv)
        rows = kv.sql("SELECT mod_revision, op, value FROM history_of('/s/a')").fetchall()
        assert rows == [(2, "put", None), (3, "put", None), (5, "put", None), (6, "put", NEW)]
        assert {name.split("/")[0] for name in files_with(OLD, tmp_path)} == {"members", "backups"}

        kv.compact(reply.revision)
        served.cluster.wait_until_equal()
        for member in served.cluster.board.members.values():
            wait_for(lambda member=member: member.status().compact_revision == revision or None, "compaction")
        back_up(served, backups, keep=1)
        wait_for(lambda: not files_with(OLD, tmp_path) or None, "no file with the secret")
        assert kv.get("/s/a").value == NEW

        kv.put("/s/a", "written after the erasure")
        assert "raft_log('m1')" in tables_with(b"written after the erasure", kv)
        command = ["history", "restore", "/s/a@2", f"--endpoints={served.gateway.address}"]
        assert "was erased or redacted" in str(CliRunner().invoke(app, command).exception)
    assert 'erased key="/s/a" values=3 user="ann@host"' in (tmp_path / "history" / "events.log").read_text()


@pytest.mark.slow
def test_a_restore_says_which_values_are_gone_and_does_not_bring_erased_ones_back(tmp_path):
    backups, older = tmp_path / "backups", tmp_path / "older"
    with serving(tmp_path / "live") as served:
        for key, value in (("/s/a", OLD), ("/public", "1"), ("/s/a", NEW), ("/public", "2")):
            served.kv.put(key, value)
        back_up(served, backups)
        erase(served, b"/s/", is_prefix=True)
        served.kv.put("/public", "3")
        back_up(served, backups)
        shutil.copytree(backups, older)
        back_up(served, backups, keep=1)

    with restored(backups, tmp_path / "newest", bump_revision=0) as (keys, _, told):
        assert keys == {b"/s/a": NEW, b"/public": b"3"}
        assert "revisions before 5 are compacted" in told
    with pytest.raises(DataDirectoryError, match=r"'/s/a' had then were erased .* --accept-data-loss"):
        restore(BackupMoment(str(backups), revision=3), tmp_path / "refused", LaunchOptions())
    with restored(backups, tmp_path / "without", revision=3, accept_data_loss=True) as (keys, sql, told):
        assert keys == {b"/public": b"1"}
        assert "These keys are deleted at revision 4" in told
        assert rows_from(sql, "SELECT key_text FROM kv") == [("/public",)]
        assert rows_from(sql, "SELECT mod_revision, op FROM history_of('/s/a')") == [
            (2, "put"),
            (4, "delete"),
        ]
    with restored(older, tmp_path / "from-older", revision=4) as (keys, _, told):
        assert "from backup 1" in told
        assert keys == {b"/s/a": NEW, b"/public": b"1"}
    assert files_with(OLD, older)
    assert files_with(OLD, tmp_path / "from-older") == []
    with pytest.raises(DataDirectoryError, match=r"that '/s/a' had then were erased"):
        restore(BackupMoment(str(older), revision=3), tmp_path / "revived", LaunchOptions())
    with restored(older, tmp_path / "not-revived", revision=3, accept_data_loss=True) as (keys, _, _):
        assert keys == {b"/public": b"1"}
    assert files_with(OLD, tmp_path / "not-revived") == []


@pytest.mark.slow
def test_redacted_values_are_in_no_table_and_no_history_file_but_the_newest_backup_restores_them(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(current_values, "PAGE_KEYS_FIRST", 1)
    backups = tmp_path / "backups"
    many = {b"/s/many/%d" % number: secret(number) for number in range(9)}
    with serving(tmp_path / "live") as served:
        kv = served.kv
        kv.put("/s/a", OLD)
        served.cluster.spec = msgspec.structs.replace(served.cluster.spec, upkeep=NO_UPKEEP)
        served.redact("/s/", "/s/many/")
        kv.put("/s/a", secret("between backups"))
        assert tables_with(b"canary", kv) == []
        between = back_up(served, backups).revision
        kv.txn().then(*(Put(key, value) for key, value in many.items()), Put("/t", "public")).commit()
        lost = kv.put("/s/a", secret("in no backup")).revision
        kv.put("/s/a", NEW)
        assert tables_with(b"canary", kv) == files_with(b"canary", tmp_path / "live" / "history") == []
        assert kv.sql("SELECT count(*), count(value) FROM kv").fetchall() == [(11, 1)]
        back_up(served, backups)
        assert back_up(served, backups).written_bytes == 0
        shutil.copytree(backups, tmp_path / "all")
        served.redact()
        kv.put("/s/b", "public")
        assert kv.sql("SELECT count(*), count(value) FROM kv").fetchall() == [(12, 2)]
        back_up(served, backups, keep=1)

    assert files_with(OLD, backups) == files_with(secret("between backups"), backups) == []
    with restored(backups, tmp_path / "newest") as (keys, sql, _):
        assert keys == {**many, b"/s/a": NEW, b"/s/b": b"public", b"/t": b"public"}
        assert not sql.backup(str(tmp_path / "again")).problem
    assert files_with(b"canary", tmp_path / "newest" / "history") == []
    assert files_with(NEW, tmp_path / "again")
    with restored(tmp_path / "all", tmp_path / "between", revision=between + 1) as (keys, _, told):
        assert keys == {**many, b"/s/a": secret("between backups"), b"/t": b"public"}
        assert "the history redacts /s/, /s/many/" in told
        assert "only from the options. The original cluster had --quota-backend-bytes=off" in told
    with pytest.raises(DataDirectoryError, match="erased or redacted"):
        restore(BackupMoment(str(tmp_path / "all"), revision=lost), tmp_path / "refused", LaunchOptions())
    (backups / "parts" / read_backups(backups)[0][-1].current_values.name).unlink()
    assert "is missing" in CliRunner().invoke(app, ["backup", "--check", str(backups)]).output


@pytest.mark.slow
def test_the_state_that_a_history_copies_after_a_gap_is_redacted(tmp_path):
    with serving(tmp_path) as served:
        served.redact("/s/")
        served.kv.put("/s/a", NEW)
        served.kv.put("/public", "1")
        served.kv.compact(served.kv.put("/public", "2").revision)
        served.kv.sql("SELECT 1")
        served.cluster.leader().defragment()
        assert not served.service.prune(None).problem
        assert rows_from(served.service, "SELECT value FROM kv ORDER BY key") == [(b"2",), (None,)]
        assert rows_from(served.service, "FROM gaps") == [(1, 3)]
        assert files_with(NEW, tmp_path / "history") == []


@pytest.mark.slow
def test_an_erasure_on_a_full_disk_says_so_blocks_queries_and_is_finished_later(tmp_path, monkeypatch):
    def fail(*_):
        raise StorageFullError("no space left")

    monkeypatch.setattr(fetcher, "STORAGE_SECONDS", 0.05)
    with serving(tmp_path) as served:
        served.kv.put("/s/a", OLD)
        served.kv.put("/s/a", NEW)
        with monkeypatch.context() as patched:
            patched.setattr(rewriting, "write_part", fail)
            problem = served.service.erase(EraseRequest(key=b"/s/a")).problem
            assert "no space left" in problem
            assert "The erasure is recorded" in problem
            refused = ask_sql(served.service, "FROM history", stale=True, timeout_ms=200)
            assert "the history is erasing values" in refused.error_message
        assert rows_from(served.service, "SELECT value FROM history ORDER BY mod_revision") == [
            (None,),
            (NEW,),
        ]


@pytest.mark.slow
def test_a_backup_starts_over_if_its_revision_is_compacted_before_the_values_are_read(tmp_path, monkeypatch):
    with serving(tmp_path / "live") as served:
        served.redact("/s/")
        served.kv.put("/s/a", OLD)
        read = cluster_reads.ClusterReads.range

        def compact_first(*arguments):
            monkeypatch.undo()
            served.kv.compact(served.kv.put("/s/a", NEW).revision)
            return read(*arguments)

        monkeypatch.setattr(cluster_reads.ClusterReads, "range", compact_first)
        assert back_up(served, tmp_path / "backups").revision == 3
    assert files_with(NEW, tmp_path / "backups")


@pytest.mark.slow
def test_no_query_sees_a_value_whose_erasure_was_interrupted_or_whose_rows_are_fetched_again(tmp_path):
    with serving(tmp_path) as served:
        served.kv.put("/s/a", OLD)
        served.kv.put("/s/a", NEW)
        values = "SELECT value FROM history ORDER BY mod_revision"
        assert rows_from(served.service, values) == [(OLD,), (NEW,)]
        store = served.service._opened.store
        served.service._opened.fetcher.close()  # as a crash just after the request would
        request_erasure(store, b"/s/a", is_prefix=False, before=99, requested_by="", now_ms=0)
        served.service.close()
        with serving_history(served.cluster, tmp_path / "history") as again:
            assert rows_from(again, values, stale=True) == [(None,), (NEW,)]
            assert not again.prune(None).problem
            assert rows_from(again, values, stale=True) == [(None,), (NEW,)]


@pytest.mark.slow
def test_a_history_that_lost_its_directory_repeats_the_erasures_of_the_log(tmp_path):
    with serving(tmp_path) as served:
        served.kv.put("/s/a", OLD)
        served.kv.put("/s/a", NEW)
        spec = msgspec.structs.replace(
            served.cluster.spec, history=HistorySpec(directory=str(tmp_path / "new"))
        )
        erase(served, b"/s/a")
        with closing(HistoryService(spec)) as again:
            again.open()
            again.set_links({one.id: LocalLink(served.cluster, one.id) for one in spec.members})
            values = "SELECT value FROM history ORDER BY mod_revision"
            assert rows_from(again, values) == [(None,), (NEW,)]
            assert rows_from(again, "SELECT erased_values FROM erasures") == [(1,)]
        assert files_with(OLD, tmp_path / "new") == []


@pytest.mark.slow
def test_a_copy_that_cannot_confirm_the_erasures_shows_no_value_and_says_why(tmp_path, monkeypatch):
    with serving(tmp_path) as served:
        served.kv.put("/s/a", OLD)
        assert rows_from(served.service, "SELECT value FROM history") == [(OLD,)]
        served.service.set_links({})
        assert rows_from(served.service, "SELECT value FROM history", stale=True) == [(OLD,)]
        monkeypatch.setattr(control, "CONFIRMED_SECONDS", 0.0)
        monkeypatch.setattr(service, "STALE_TIMEOUT_SECONDS", 0.01)
        for readable in (None, [(b"/s/", b"/s0")]):
            sight = {"stale": True, "readable": readable, "readable_through": 9}
            for sql in (
                *(f"FROM {table}" for table in TABLES[:-2]),
                "SELECT 1 FROM kv WHERE value_text LIKE 'c%'",
            ):
                reply = ask_sql(served.service, sql, **sight)
                assert reply.error_code == "refused", sql
                assert "shows no values" in reply.error_message
            assert rows_from(served.service, "SELECT key_text, op FROM history", **sight) == [("/s/a", "put")]
        served.service.set_links(
            {one.id: LocalLink(served.cluster, one.id) for one in served.cluster.spec.members}
        )
        monkeypatch.undo()
        assert rows_from(served.service, "SELECT value FROM history", stale=True) == [(OLD,)]


def test_a_stopped_history_is_erased_in_its_directory_and_the_user_is_told_what_remains(tmp_path):
    store, model = rotated(tmp_path / "history")
    store.close()
    (tmp_path / "history.removed-1").mkdir()
    request = EraseRequest(key=b"/s/a", before_ms=model.rows[2].time_ms)
    reply = erase_directory(request, tmp_path / "history", "cafe")
    assert files_with(secret("older"), tmp_path) == []
    assert files_with(OLD, tmp_path)
    told = "\n".join(lines(request, reply, "jobs", is_running=False))
    for words in (
        "erased 1 past value of /s/a, written before revision 3",
        "kept 1 current value",
        "only revisions up to 4",
        "start the cluster, and run on it: etcray compact 4",
        "etcray backup --name jobs DIR --keep 1",
        "history.removed-1",
    ):
        assert words in told


@pytest.mark.parametrize(("key", "before"), [("", None), ("k", "0"), ("k", "yesterday"), ("k", "9" * 20)])
def test_a_wrong_key_or_limit_is_refused(key, before):
    with pytest.raises(OptionsError):
        make_request(key, True, before)


def test_before_is_a_revision_or_a_time():
    assert make_request("k", False, "20261220").before_revision == 20261220
    assert make_request("k", False, "1970-01-01 00:01Z").before_ms == 60_000


def test_redacted_prefixes_add_to_the_stored_ones(tmp_path):
    spec = make_spec(tmp_path)
    for given, expected in (
        (["/b/", "/a/"], ("/a/", "/b/")),
        ([], ("/a/", "/b/")),
        (["/c/,/d/"], ("/a/", "/b/", "/c/", "/d/")),
        (["/b/=off"], ("/a/", "/c/", "/d/")),
        (["off", "/e/"], ("/e/",)),
    ):
        spec = merged(spec, LaunchOptions(history_redact=given), tmp_path)
        assert spec.history.redact == expected
    for given, has_history in (([""], True), (["\udcff"], True), (["/a/"], False)):
        with pytest.raises(OptionsError, match="--history-redact"):
            history_options.check(LaunchOptions(history_redact=given), has_history=has_history)


@pytest.mark.parametrize("is_sealed", [False, True])
@pytest.mark.parametrize("has_gap", [False, True])
def test_a_name_that_only_begins_keys_is_not_erased_without_prefix(tmp_path, is_sealed, has_gap):
    model = Model()
    for change in ({b"/d": b""}, {b"/d": b"", b"/d/a": b"", b"/cfg/rate": b"1"}, {b"/cfg/rate": b"2"}):
        model.change(change)
    with closing(open_store(tmp_path)) as store:
        if has_gap:
            base = store.begin_base(3)
            base.add(model.compacted(3))
            base.finish()
        store.append(model.batch(store.position, model.revision))
        if is_sealed:
            store.seal()
    refused = [b"/cfg/", b"/cfg", *([] if has_gap else [b"/cfg/r"])]
    for name in (b"/cfg/", b"/cfg", b"/cfg/r", b"/d", b"/none"):
        problem = erase_directory(EraseRequest(key=name), tmp_path, "cafe").problem
        assert "--prefix" in problem if name in refused else not problem
    with closing(open_store(tmp_path)) as store:
        assert not {one.key for one in store.manifest.erasures} & set(refused)
    assert erase_directory(EraseRequest(key=b"/cfg/", is_prefix=True), tmp_path, "cafe").erased_values == 1
