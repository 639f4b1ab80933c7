"""`--follow`: members, a history and a gateway in this process, behind a real etcd."""

from __future__ import annotations

import random
import shutil
import signal
from contextlib import contextmanager

import msgspec
import pytest

from etcray.addons.source import plan, syncer
from etcray.addons.source.thread import MemberTarget
from etcray.client import Client, CompactedError, EtcrayError, Put, SqlError
from etcray.config.option_table import BLANK_SPEC, LaunchOptions
from etcray.config.options import check_against_stored, merged
from etcray.errors import OptionsError
from etcray.protocol.spec import SourceSpec
from etcray_bench.etcd import EtcdCluster
from tests.addons.migration.support import Proxy
from tests.history.served import serving
from tests.waiting import wait_for

needs_etcd = pytest.mark.skipif(not shutil.which("etcd"), reason="no etcd on PATH")
pytestmark = pytest.mark.filterwarnings("ignore:.*(history lacks|may lack|not known)")

STATE = "SELECT key, value, create_revision, mod_revision, version, lease FROM kv_at(?) ORDER BY key"


@pytest.fixture(autouse=True)
def short_syncer_pauses(monkeypatch):
    for name in ("POLL_SECONDS", "RETRY_SECONDS", "COMPACTION_SECONDS"):
        monkeypatch.setattr(syncer, name, 0.05)
    monkeypatch.setattr("etcray.addons.source.thread.CALL_SECONDS", 3.0)


@pytest.fixture
def etcd(tmp_path):
    with EtcdCluster(tmp_path / "etcd", members=1, options={"--election-timeout": "500"}) as cluster:
        yield cluster


@pytest.fixture
def source(etcd):
    with Client(etcd.endpoints, timeout=30) as client:
        yield client


@contextmanager
def following(directory, endpoints, **options):
    with serving(directory, source=SourceSpec(endpoints=endpoints, **options)) as served:
        yield served


def state_of(client, revision=0):
    pairs = client.get_prefix("", revision=revision)
    return [(p.key, p.value, p.create_revision, p.mod_revision, p.version, p.lease) for p in pairs]


def until(served, state, revision=0):
    def reached():
        status = served.service.status().follow
        is_current = state != "following" or not status.is_late
        return status if status.state == state and status.revision >= revision and is_current else None

    return wait_for(reached, lambda: f"{state} at {revision}, not {served.service.status().follow}")


def catch_up(served, source):
    revision = source.range("a").revision
    until(served, "following", revision)
    assert state_of(served.kv) == state_of(source)
    assert served.kv.range("a").revision == revision
    return revision


def write(source, choose, count, states):
    lease = source.lease(600)
    for number in range(count):
        key, draw = f"/k/{choose.randrange(12)}", choose.random()
        if draw < 0.2:
            source.delete(key)
        elif draw < 0.4:
            source.txn().then(Put(key, "first"), Put(f"/other/{number % 3}", "second")).commit()
        else:
            source.put(key, choose.randbytes(300), lease=lease.id if draw < 0.6 else 0)
        states[source.range("a").revision] = state_of(source)
    if choose.random() < 0.5:
        lease.revoke()
        states[source.range("a").revision] = state_of(source)


@needs_etcd
@pytest.mark.slow
def test_each_state_is_the_sources_or_a_gap(tmp_path, etcd, source, monkeypatch):
    monkeypatch.setattr(plan, "TXN_BYTES_MAX", 700)
    choose, states, missed = random.Random(3), {}, []
    apply = MemberTarget.apply

    def losing_answers(self, command):
        state = apply(self, command)
        if command.changes and losses.random() < 0.15:
            raise syncer.TargetUnavailableError("the answer was lost")
        return state

    losses = random.Random(4)
    monkeypatch.setattr(MemberTarget, "apply", losing_answers)

    def miss_a_compaction(first):
        write(source, choose, 20, states)
        source.compact(max(states) - 3)
        missed.append((first, max(states) - 4))

    miss_a_compaction(2)
    with Proxy(etcd.endpoints[0]) as proxy, following(tmp_path, proxy.address) as served:
        catch_up(served, source)
        write(source, choose, 10, states)
        reached = catch_up(served, source)

        proxy.is_cut = True
        until(served, "retrying")
        miss_a_compaction(reached + 1)
        proxy.is_cut = False
        catch_up(served, source)

        etcd.signal(0, signal.SIGKILL)
        etcd.restart(0)
        etcd.await_leader()
        for member in served.cluster.spec.members:
            served.cluster.stop(member.id)
            served.cluster.start(member.id)
        served.connect()
        write(source, choose, 10, states)
        newest = catch_up(served, source)

        source.compact(newest - 1)
        wait_for(
            lambda: served.cluster.leader().status().compact_revision == newest - 1 or None, "compaction"
        )
        with pytest.raises(CompactedError):
            state_of(served.kv, newest - 2)
        assert served.kv.sql("FROM gaps").fetchall() == missed == served.service.status().imports
        for revision, state in states.items():
            if not any(first <= revision <= last for first, last in missed):
                assert served.kv.sql(STATE, [revision]).fetchall() == state
        for _, last in missed:
            with pytest.raises(SqlError, match="is not kept"):
                served.kv.sql(STATE, [last])
        deleted = served.kv.sql("SELECT mod_revision FROM history WHERE op = 'delete'").fetchall()
        assert not [one for (one,) in deleted if any(first <= one <= last for first, last in missed)]
        log = served.service._opened.store.directory / "events.log"
        for state in ("copying", "retrying", "following"):
            wait_for(lambda state=state: f" source_{state} " in log.read_text() or None, f"the event {state}")
        assert set(served.kv.leases()) == {pair[-1] for pair in state_of(source)} - {0}


@needs_etcd
@pytest.mark.slow
def test_a_copy_logs_in_is_read_only_and_says_what_it_cannot_know(tmp_path, etcd, source):
    lease = source.lease(600)
    source.put("/old", "1", lease=lease.id)
    source.auth.add_user("root", "secret")
    source.auth.add_role("root")
    source.auth.grant_role("root", "root")
    source.auth.enable()
    password = tmp_path / "password"
    password.write_text("wrong\n")
    with (
        Client(etcd.endpoints, timeout=30, user="root", password="secret") as root,
        following(tmp_path, etcd.endpoints[0], user="root", password_file=str(password)) as served,
    ):
        kv = served.kv
        wait_for(lambda: "authentication failed" in served.service.status().follow.problem or None, "refusal")
        assert "may lack recent changes" in kv.sql("FROM kv").warning
        password.write_text("secret\n")
        catch_up(served, root)
        root.put("/new", "2")
        root.delete("/new")
        catch_up(served, root)

        for refused in (lambda: kv.put("a", "1"), lambda: kv.delete("/old"), lambda: kv.lease(5)):
            with pytest.raises(EtcrayError, match="read-only copy"):
                refused()
        query = "SELECT key_text, author, lease_expired, time_source FROM history ORDER BY mod_revision"
        expected = [("/old", None, None, "late"), *[("/new", None, None, "observed")] * 2]
        assert kv.sql(query).fetchall() == expected
        assert kv.sql("FROM leases").fetchall() == [(lease.id, None, None, 1)]
        assert "was behind its source" in kv.sql("FROM kv_as_of('2020-01-01 00:00:00+00')").warning
        assert not kv.sql("FROM kv_as_of(now())").warning
        with kv.duckdb() as exported:
            assert exported.sql(query).fetchall() == expected
            with pytest.raises(Exception, match="was behind its source"):
                exported.sql("FROM kv_as_of('2020-01-01 00:00:00+00')").fetchall()


@needs_etcd
@pytest.mark.slow
@pytest.mark.parametrize("writes", [1, 8], ids=["behind", "ahead"])
def test_a_restored_source_is_noticed_and_stays_refused(tmp_path, etcd, source, writes):
    with Proxy(etcd.endpoints[0]) as proxy, following(tmp_path, proxy.address) as served:
        for number in range(4):
            source.put(f"/k/{number}", "before")
        catch_up(served, source)
        before = state_of(served.kv)
        proxy.is_cut = True
        etcd.stop()
        shutil.rmtree(tmp_path / "etcd")
        etcd.start()  # with the same cluster ID
        for number in range(writes):
            source.put(f"/k/{number}", "after")
        proxy.is_cut = False
        assert "restored or replaced" in until(served, "diverged").problem

        source.put("/later", "1")
        source.compact(source.range("a").revision)
        for is_active in (False, True):
            served.service.set_peers({}, is_active=is_active, is_one_starting=False)
        until(served, "diverged")
        assert state_of(served.kv) == before

        # The source has changed since the copy's last change, so an export cannot know the state after it.
        ((moment,),) = served.kv.sql("SELECT now()::VARCHAR").fetchall()
        with served.kv.duckdb() as exported:
            assert len(exported.sql("FROM kv_as_of('infinity')").fetchall()) == len(before)
            with pytest.raises(Exception, match="this export ends at"):
                exported.sql(f"FROM kv_as_of('{moment}')").fetchall()


@needs_etcd
@pytest.mark.slow
def test_another_cluster_is_refused(tmp_path, etcd, source):
    with (
        EtcdCluster(tmp_path / "other", members=1) as other,
        Proxy(etcd.endpoints[0]) as proxy,
        following(tmp_path, f"{proxy.address},{other.endpoints[0]}") as served,
    ):
        source.put("a", "1")
        catch_up(served, source)
        proxy.is_cut = True
        wait_for(lambda: "its cluster ID is" in served.service.status().follow.problem or None, "refusal")
        assert state_of(served.kv) == state_of(source)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"follow_cacert": "ca.pem"}, "need --follow"),
        ({"follow": "a:1", "follow_cert": "c.pem"}, "given together"),
        ({"follow": "a:1", "follow_user": "reader"}, "given together"),
        ({"follow": "a:1", "history": False}, "needs the history"),
        ({"follow": "a:port"}, "--follow: "),
    ],
)
def test_wrong_options(tmp_path, options, message):
    with pytest.raises(OptionsError, match=message):
        merged(BLANK_SPEC, LaunchOptions(**options), tmp_path)


def test_only_a_copy_may_get_other_endpoints():
    options = LaunchOptions(follow="b:1")
    check_against_stored(options, msgspec.structs.replace(BLANK_SPEC, source=SourceSpec(endpoints="a:1")))
    with pytest.raises(OptionsError, match="has data of its own"):
        check_against_stored(options, BLANK_SPEC)


def test_the_lag_is_the_age_of_the_last_revision_that_was_reached():
    lag = syncer.Lag(0.0)
    assert lag.is_late(0.0)
    lag.sample(1.0, 10)
    lag.sample(2.0, 20)
    lag.reach(19)
    assert (lag.seconds(3.0), lag.is_late(3.0), lag.is_late(7.0)) == (2.0, False, True)
