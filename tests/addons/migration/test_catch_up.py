"""A long backlog of the source, and values that are dropped. The source is a real etcd.

The rule: however a copy catches up, none of its watches starts, or stays, far behind the source.
"""

from __future__ import annotations

import os
import random
import shutil
import threading
from contextlib import closing

import pytest

from etcray import Cluster
from etcray.addons.migration.migrator import Migration
from etcray.addons.source import plan, snapshot, spool, store, syncer
from etcray.addons.source.thread import MemberTarget
from etcray.client import Client
from etcray.config.option_table import BLANK_SPEC, options_from
from etcray.config.options import check_against_stored, check_options, merged
from etcray.errors import CommandFailedError, OptionsError
from etcray.protocol.spec import CatchUp
from etcray_bench.etcd import EtcdCluster
from etcray_storage.lineage import DROPPED_VALUE
from tests.addons.migration.support import Proxy, assert_identical, migrate, until_movable
from tests.addons.migration.test_follow import (
    catch_up,
    etcd,
    following,
    short_syncer_pauses,
    source,
    state_of,
    until,
    write,
)
from tests.storage.bbolt.etcd_files import each_tool
from tests.waiting import wait_for

__all__ = ["etcd", "short_syncer_pauses", "source"]

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*(history lacks|may lack|not known)")]

BACKLOG = 10
SECRETS = "/registry/secrets/"


@pytest.fixture(autouse=True)
def backlogs(monkeypatch):
    """How far behind the source each watch has started."""
    monkeypatch.setattr(store, "BACKLOG_REVISIONS_MAX", BACKLOG)
    monkeypatch.setattr(store, "WATCH_BYTES", 1_000)
    monkeypatch.setattr(syncer, "OVERLAP", 4)
    monkeypatch.setattr(syncer, "SNAPSHOT_PAUSE_SECONDS", 0.0)
    found, events = [], store.Store.events

    def noting(self, start):
        if start and not self.has_compacted(max(start - 1, 1)):
            found.append(self.revision() - start + 1)
        return events(self, start)

    monkeypatch.setattr(store.Store, "events", noting)
    return found


def follow_status(served):
    return served.service.status().follow


def check_states(served, states, gaps):
    assert served.kv.sql("FROM gaps").fetchall() == gaps
    for revision, state in states.items():
        if not gaps or revision > gaps[-1][1]:
            assert state_of(served.kv, revision) == state


@each_tool()
def test_a_snapshot_gives_every_revision_that_the_source_has(tmp_path, tool, backlogs, monkeypatch):
    monkeypatch.setattr(plan, "TXN_BYTES_MAX", 2_000)
    choose, states, gaps = random.Random(5), {}, []
    with (
        EtcdCluster(
            tmp_path / "etcd", members=1, binary=tool.etcd, options={"--election-timeout": "500"}
        ) as etcd,
        Client(etcd.endpoints, timeout=30) as source,
        Proxy(etcd.endpoints[0]) as proxy,
    ):

        def write_and_compact():
            first = max(states, default=1) + 1
            write(source, choose, 15, states)
            source.compact(max(states))
            gaps.append((first, max(states) - 1))

        write_and_compact()
        write(source, choose, 25, states)
        with following(tmp_path, proxy.address) as served:
            catch_up(served, source)
            assert follow_status(served).catch_up.startswith(
                f"revisions {gaps[0][1] + 2} to {max(states)} come"
            )
            for compacts in (False, True):
                check_states(served, states, gaps)
                proxy.is_cut = True
                until(served, "retrying")
                if compacts:
                    write_and_compact()
                write(source, choose, 25, states)
                proxy.is_cut = False
                catch_up(served, source)
                assert f"to {max(states)} come from the source's snapshot" in follow_status(served).text
            check_states(served, states, gaps)
    assert max(backlogs) <= BACKLOG


@pytest.mark.parametrize("way", [CatchUp.SKIP, CatchUp.WATCH])
def test_the_user_can_choose_a_gap_or_a_watch(tmp_path, etcd, source, backlogs, way):
    states = {}
    write(source, random.Random(6), 30, states)
    with following(tmp_path, etcd.endpoints[0], catch_up=way) as served:
        newest = catch_up(served, source)
        is_skipped = way is CatchUp.SKIP
        check_states(served, states, [(2, newest - 1)] * is_skipped)
        note = f"skipped revisions 2 to {newest}, which are a gap, because --follow-catch-up is skip"
        assert follow_status(served).catch_up == note * is_skipped
    assert (max(backlogs) <= BACKLOG) == is_skipped


@pytest.mark.parametrize("way", [CatchUp.AUTO, CatchUp.SNAPSHOT])
def test_a_user_who_may_take_no_snapshot_is_told(tmp_path, etcd, source, way):
    write(source, random.Random(7), 20, {})
    for name in ("root", "reader"):
        source.auth.add_user(name, "secret")
        source.auth.add_role(name)
        source.auth.grant_role(name, name)
    source.auth.grant_permission("reader", "read", "", prefix=True)
    source.auth.enable()
    (tmp_path / "password").write_text("secret")
    login = {"user": "reader", "password_file": str(tmp_path / "password")}
    with following(tmp_path, etcd.endpoints[0], catch_up=way, **login) as served:
        wait_for(lambda: "the source refuses a snapshot" in follow_status(served).text or None, "the refusal")
        assert "permission denied" in until(served, "following" if way is CatchUp.AUTO else "retrying").text
        assert bool(state_of(served.kv)) == (way is CatchUp.AUTO)


@pytest.mark.parametrize(
    ("fault", "told"), [("space", "does not fit"), ("damage", "3 snapshots have failed")]
)
def test_snapshots_that_fail_end_in_a_gap(tmp_path, etcd, source, monkeypatch, fault, told):
    write(source, random.Random(8), 20, {})
    if fault == "space":
        monkeypatch.setattr(spool, "FREE_BYTES_MIN", 2**60)
    else:
        blobs = snapshot._blobs
        monkeypatch.setattr(snapshot, "_blobs", lambda *given: (one[::-1] for one in blobs(*given)))
    with following(tmp_path, etcd.endpoints[0]) as served:
        catch_up(served, source)
        assert follow_status(served).catch_up.startswith("skipped")
        assert told in follow_status(served).catch_up


def test_a_copy_that_cannot_write_costs_the_source_nothing(tmp_path, etcd, source, backlogs, monkeypatch):
    """It takes one snapshot, and the changes since then wait at the copy."""
    states, may_write, apply = {}, threading.Event(), MemberTarget.apply

    def refusing(self, command):
        if command.changes and not may_write.is_set():
            raise syncer.TargetUnavailableError("its disk is full")
        return apply(self, command)

    monkeypatch.setattr(MemberTarget, "apply", refusing)
    choose = random.Random(9)
    write(source, choose, 20, states)
    with following(tmp_path, etcd.endpoints[0]) as served:
        wait_for(lambda: follow_status(served).problem == "its disk is full", "a refused write")
        write(source, choose, 60, states)
        may_write.set()
        catch_up(served, source)
        check_states(served, states, [])
    assert backlogs == [1]


def test_a_restored_source_is_noticed_in_its_snapshot(tmp_path, etcd, source):
    with Proxy(etcd.endpoints[0]) as proxy, following(tmp_path, proxy.address) as served:
        source.put("k", "before")
        catch_up(served, source)
        proxy.is_cut = True
        etcd.stop()
        shutil.rmtree(tmp_path / "etcd")
        etcd.start()
        for _ in range(3 * BACKLOG):
            source.put("k", "after")
        proxy.is_cut = False
        assert "key 'k' differs" in until(served, "diverged").problem
        assert served.kv.get("k").text == "before"


def test_a_watch_ends_before_it_is_slow_at_the_source(source, monkeypatch):
    def drain(events):
        while True:
            events.take(30)

    monkeypatch.setattr(store, "SPOOL_BYTES_MAX", 3_000)
    reading = store.Store(source, "source", "--from")
    with reading.events(0) as events:
        for _ in range(1_100):  # etcd sends 1,000 revisions at a time
            source.put("k", "1")
        with pytest.raises(store.WatchEndedError, match="did not keep up"):
            drain(events)
    with (
        pytest.raises(store.WatchEndedError, match="it was 100 revisions behind"),
        reading.events(2) as events,
    ):
        drain(events)


@pytest.mark.parametrize("replays_all", [False, True])
def test_a_migration_copies_instead_of_a_long_watch(source, target, backlogs, replays_all):
    choose = random.Random(10)
    write(source, choose, 5, {})
    migrate(source, target)
    write(source, choose, 30, {})
    told = migrate(source, target, replays_all=replays_all)
    assert_identical(source, target)
    assert any(line.startswith("skipping") for line in told) != replays_all
    assert (max(backlogs) > BACKLOG) == replays_all


def test_a_migration_keeps_the_changes_during_its_copy(source, target, backlogs):
    source.put("k", "1")
    told = []
    with Migration(source, target, told.append) as migration:
        migration.copy(overwrite=False)
        write(source, random.Random(11), 30, {})
        until_movable(migration)
    assert (len(told), backlogs, state_of(target)) == (1, [0], state_of(source))


def test_a_migration_refuses_a_dropped_value(source, target):
    source.put("k", DROPPED_VALUE)
    with pytest.raises(CommandFailedError, match="has dropped the value of 'k'"):
        migrate(source, target)


@pytest.mark.parametrize("seed", range(3))
def test_a_private_file_reads_back_at_any_offset(seed):
    choose, content = random.Random(seed), b""
    with closing(spool.PrivateFile()) as file:
        for _ in range(50):
            piece = choose.randbytes(choose.randrange(100))
            file.append(piece)
            content += piece
            start, size = choose.randrange(len(content) + 1), choose.randrange(100)
            file.seek(start)
            assert file.read(size) + file.read(3) == content[start : start + size + 3]


# --- dropped values ---------------------------------------------------------------------------


class Planted:
    """Writes random values, which no compression hides from a search."""

    def __init__(self, source):
        self._source = source
        self.secrets, self.others = [], []

    def write(self, count):
        for number in range(count):
            for prefix, values in ((SECRETS, self.secrets), ("/registry/configmaps/", self.others)):
                values.append(os.urandom(6_000 if number % 3 else 600))
                self._source.put(f"{prefix}shop/{number % 2}", values[-1])
        self._source.delete(f"{SECRETS}shop/1")

    def found_in(self, contents):
        """Whether a piece of a Secret is in them, and whether one of another value is."""
        return tuple(
            any(value[at : at + 16] in content for content in contents for value in values for at in (0, 500))
            for values in (self.secrets, self.others)
        )


def contents_of(directory):
    return [path.read_bytes() for path in directory.rglob("*") if path.is_file()]


@pytest.mark.parametrize("way", [CatchUp.AUTO, CatchUp.SKIP])
def test_dropped_values_reach_no_file(tmp_path, etcd, source, monkeypatch, way):
    private, sorted_values = [], []
    append, selected = spool.PrivateFile.append, spool._selected

    def appending(self, data):
        append(self, data)
        private.append(os.pread(self.fileno(), len(data), self.size - len(data)))

    def selecting(changes, *rest):
        return selected((sorted_values.append(one.value or b"") or one for one in changes), *rest)

    monkeypatch.setattr(spool.PrivateFile, "append", appending)
    monkeypatch.setattr(spool, "_selected", selecting)
    planted = Planted(source)

    def write_a_past(count):
        planted.write(3)
        source.compact(source.range("a").revision)
        planted.write(count)

    def until_current():
        until(served, "following", source.range("a").revision)
        kept = [
            (key, DROPPED_VALUE if b"secrets" in key else value, *rest)
            for key, value, *rest in state_of(source)
        ]
        assert state_of(served.kv) == kept

    write_a_past(BACKLOG)
    options = {"drop_values": (SECRETS,), "catch_up": way}
    with Proxy(etcd.endpoints[0]) as proxy, following(tmp_path / "copy", proxy.address, **options) as served:
        until_current()
        with served.kv.watch(SECRETS, prefix=True, prev_kv=True) as watch:
            planted.write(1)
            event = next(iter(watch))
        assert (event.value, event.prev_kv.value) == (DROPPED_VALUE, DROPPED_VALUE)
        for count in (1, BACKLOG):
            until_current()
            proxy.is_cut = True
            until(served, "retrying")
            write_a_past(count)
            proxy.is_cut = False
        until_current()
        query = f"SELECT DISTINCT value FROM history WHERE op = 'put' AND key_text LIKE '{SECRETS}%'"
        assert served.kv.sql(query).fetchall() == [(None,)]
        assert not follow_status(served).readable_secrets
        for part in ("members", "history"):
            assert planted.found_in(contents_of(tmp_path / "copy" / part)) == (False, True)
    assert planted.found_in(sorted_values) == (False, True)
    assert private
    assert planted.found_in([b"".join(private)]) == (False, False)


@pytest.mark.parametrize(("value", "is_readable"), [(b"k8s\0plain", True), (b"k8s:enc:aescbc:v1:key", False)])
def test_a_copy_knows_whether_it_has_readable_secrets(tmp_path, etcd, source, value, is_readable):
    with Proxy(etcd.endpoints[0]) as proxy, following(tmp_path, proxy.address) as served:
        assert not until(served, "following").readable_secrets
        source.put(f"{SECRETS}shop/db", value)
        catch_up(served, source)
        assert follow_status(served).readable_secrets == SECRETS * is_readable
        proxy.is_cut = True
        for is_active in (False, True):  # a new syncer, which has only the copy to look at
            served.service.set_peers({}, is_active=is_active, is_one_starting=False)
        assert until(served, "retrying").readable_secrets == SECRETS * is_readable


@pytest.mark.long(part="options")
@pytest.mark.cluster
def test_a_real_copy_warns_drops_and_follows_after_an_automatic_restore(tmp_path, etcd, source):
    planted, exposed = Planted(source), "/kubernetes.io/secrets/shop/db"
    planted.write(2)
    source.put(exposed, "plain")
    for name in ("data", "backups"):
        (tmp_path / name).mkdir()
    options = {"name": "copy", "data_dir": str(tmp_path / "data"), "listen": "127.0.0.1:0"}
    options |= {"backup_dir": str(tmp_path / "backups"), "backup_continuous": True, "auto_restore": True}
    options |= {"follow": etcd.endpoints[0], "follow_drop_values": SECRETS}

    def until_current(cluster):
        planted.write(2)
        revision = source.range("a").revision
        wait_for(lambda: cluster.status().history.revision == revision or None, "the source's revision", 60)

    warning = pytest.warns(
        RuntimeWarning, match="Secrets under /kubernetes.io/secrets/ without authentication"
    )
    with warning, Cluster.launch(**options) as cluster:
        until_current(cluster)
        assert len(cluster.status().members) == 1
        with Client(list(cluster.endpoints), timeout=60) as kv:
            kv.auth.add_user("root", "secret")
            kv.auth.add_role("root")
            kv.auth.grant_role("root", "root")
            kv.auth.enable()
        wait_for(lambda: all(one.name != "SecretsExposed" for one in cluster.status().conditions) or None)
    assert planted.found_in(contents_of(tmp_path / "data")) == (False, True)
    shutil.rmtree(tmp_path / "data")
    planted.write(2)
    with Cluster.launch(**options) as cluster:
        until_current(cluster)
    for name in ("data", "backups"):
        assert planted.found_in(contents_of(tmp_path / name)) == (False, True)


def test_the_dropped_prefixes_of_a_copy_stay(tmp_path):
    stored = merged(BLANK_SPEC, options_from({"follow": "a:1", "follow_drop_values": ["/b/,/a/"]}), tmp_path)
    for given in (None, "/a/,/b/"):
        options = options_from({"follow_drop_values": given})
        check_against_stored(options, stored)
        assert merged(stored, options, tmp_path).source.drop_values == ("/a/", "/b/")
    for given in ("/a/", "/a/,/b/,/c/"):
        with pytest.raises(OptionsError, match="cannot be changed"):
            check_against_stored(options_from({"follow_drop_values": given}), stored)


@pytest.mark.parametrize(
    ("keywords", "message"),
    [
        ({"follow_drop_values": "/a/,"}, "--follow-drop-values: '' is not a prefix"),
        ({"follow_catch_up": "fast"}, "--follow-catch-up must be auto or snapshot or .*, not 'fast'"),
        ({"from_backup": "b", "bump_revision": 5, "mark_compacted": True}, "leave --bump-revision out"),
    ],
)
def test_wrong_options(keywords, message):
    with pytest.raises(OptionsError, match=message):
        check_options(options_from({"follow": "a:1", **keywords}))
