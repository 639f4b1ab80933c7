"""Every interface of the history agrees with the record of a mixed workload.

The released client writes a part of it. In between, members are cut off and restarted, and the history loses
the end of its files, as in a kill.
"""

import base64
import json
import os
import random
import subprocess
import sys
import urllib.request
from collections import Counter
from contextlib import ExitStack
from typing import NamedTuple

import duckdb
import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray_storage.history import HistoryStore, Retention
from tests.etcd_tools import require_etcdctl
from tests.history import mixed_workload
from tests.history.local_history import ServiceChannel, serving_history
from tests.history.mixed_workload import DICTIONARIES, RESULTS, User, new_record, wait_until
from tests.history.served import serving
from tests.suites import seeds
from tests.upgrade.releases import RELEASED
from tests.upgrade.test_rolling_upgrade import check_out

pytestmark = pytest.mark.slow

STEPS = 20
USERS_KEYS = "NOT (key_text LIKE '/etcray/%' OR key_text LIKE '/locks/%')"


class Change(NamedTuple):
    revision: int
    key: str
    value: dict | None
    has_ttl: bool


class Run:
    """A cluster after the workload, and the workload's record."""

    def __init__(self, served, directory, seed):
        self.served, self.kv, self.directory, self.rng = served, served.kv, directory, random.Random(seed)
        self.record, self.service, self.histories = new_record(), served.service, ExitStack()
        self.user = User(self.kv, seed, self.record)

    def write(self):
        self._write_with_the_release()
        for fault in self.rng.sample((self._kill_leader, self._kill_history, self._compact), 3):
            fault()
            self.user.run(STEPS)
        self._kill_history()
        self.user.acquire("permit", "kept")
        self.changes = [Change(*one) for one in self.record["changes"]]
        self.revision = self.user.revision
        self.samples = sorted(self.rng.sample(range(2, self.revision), 3))

    def _write_with_the_release(self):
        held = [self.user.acquire("lock", "/locks/shared"), self.user.acquire("permit", "shared", permits=2)]
        path = os.pathsep.join(str(one.parent) for one in check_out(self.directory / "release", RELEASED))
        arguments = [self.served.gateway.address, str(self.rng.randrange(1 << 30)), str(STEPS)]
        printed = subprocess.run(
            [sys.executable, "-P", mixed_workload.__file__, *arguments],
            input=json.dumps(self.record),
            env={**os.environ, "PYTHONPATH": path},
            stdout=subprocess.PIPE,
            text=True,
            check=True,
            timeout=300,
        ).stdout
        self.record |= json.loads(printed)
        wait_until(lambda: not self.kv.get_prefix("/locks/left/").kvs)
        self.record["locks"][-1] |= {"outcome": "lost", "end_revision": self.user.revision}
        for (one, _), request in zip(held, self.record["locks"], strict=False):
            self.user.release(one, request)

    def _kill_leader(self):
        cluster = self.served.cluster
        leader = cluster.leader().spec.id
        cluster.isolate(leader)
        cluster.stop(leader)
        cluster.heal()
        cluster.start(leader)
        self.served.connect()

    def _compact(self):
        """The history's rows become a part, and then the members forget them."""
        self.kv.sql("SELECT 1")
        self.service.close()
        store = HistoryStore.open(
            self.directory / "history", f"{self.served.cluster.spec.cluster_id:x}", Retention(), lambda: 0
        )
        store.seal()
        store.close()
        self.kv.compact(self.user.revision)
        self._start_history()

    def _kill_history(self):
        self.service.close()
        (tail,) = (self.directory / "history").glob("tail-*.rows")
        os.truncate(tail, self.rng.randint(tail.stat().st_size // 2, tail.stat().st_size))
        self._start_history()

    def _start_history(self):
        history = serving_history(self.served.cluster, self.directory / "history")
        self.service = self.histories.enter_context(history)
        self.served.gateway.server.sql.channel = ServiceChannel(self.service)

    # --- the record -------------------------------------------------------------------------------

    def state(self, revision):
        newest = {one.key: one for one in self.changes if one.revision <= revision}
        return {key: one for key, one in sorted(newest.items()) if one.value is not None}

    def values(self, revision):
        return {key: one.value for key, one in self.state(revision).items()}

    def with_previous(self):
        return [(*one[:3], self.values(one.revision - 1).get(one.key)) for one in self.changes]

    def differences(self, first, last):
        old, new = self.values(first), self.values(last)
        keys = sorted(key for key in old | new if old.get(key) != new.get(key))
        return [(key, old.get(key), new.get(key)) for key in keys]

    def lifetimes(self):
        lives, current = [], {}
        for one in self.changes:
            if one.value is None:
                current.pop(one.key)[2] = one.revision
                continue
            if one.key not in current:
                lives.append(current.setdefault(one.key, [one.key, one.revision, None, 0]))
            current[one.key][3] += 1
        return [tuple(life) for life in lives]

    # --- the history ------------------------------------------------------------------------------

    def sql(self, sql):
        result = self.kv.sql(sql)
        assert not result.warning
        return result.fetchall()

    def command(self, *words):
        words = [*map(str, words), f"--endpoints={self.served.gateway.address}", "--json"]
        done = CliRunner().invoke(app, words, catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return done.stdout


@pytest.fixture(scope="module", params=seeds(1, long=6))
def run(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("mixed")
    with serving(directory, nodes=3) as served:
        run = Run(served, directory, request.param)
        with run.histories:
            run.write()
            yield run


def loaded(text):
    return json.loads(text) if text else None


def is_users(key):
    return not key.startswith(("/etcray/", "/locks/"))


def assert_tables_agree(run, sql):
    changes = sql(
        f"""SELECT mod_revision, key_text, value_text, previous_value_text,
            lease_expired OR expires_at(lease) IS NOT NULL FROM history_with_previous
        WHERE {USERS_KEYS} ORDER BY 1, 2"""
    )
    assert [(at, key, loaded(new), loaded(old)) for at, key, new, old, _ in changes] == run.with_previous()
    assert [bool(row[-1]) for row in changes] == [one.has_ttl for one in run.changes]
    found = sql(f"SELECT mod_revision, key_text FROM history WHERE {USERS_KEYS} ORDER BY ALL")
    assert found == [one[:2] for one in run.changes]
    key = run.rng.choice(run.changes).key
    found = sql(f"SELECT mod_revision FROM history_of('{key}')")
    assert found == [(one.revision,) for one in run.changes if one.key == key]
    first, _, last = run.samples
    for table, revision in (
        ("kv", run.revision),
        ("kv_as_of('infinity')", run.revision),
        (f"kv_at({first})", first),
    ):
        found = sql(f"SELECT key_text, value_text FROM {table} WHERE {USERS_KEYS}")
        assert {key: loaded(value) for key, value in found} == run.values(revision), table
    found = sql(
        f"SELECT key_text, old_value_text, new_value_text FROM changes({first}, {last}) "
        f"WHERE {USERS_KEYS} ORDER BY 1"
    )
    assert [(key, loaded(old), loaded(new)) for key, old, new in found] == run.differences(first, last)
    columns = "key_text, create_revision, delete_revision, writes"
    assert sql(f"SELECT {columns} FROM lifetimes WHERE {USERS_KEYS} ORDER BY 2, 1") == run.lifetimes()
    writes = Counter(f"/{one.key.split('/')[1]}/" for one in run.changes)
    keys = Counter(f"/{key.split('/')[1]}/" for key in run.state(run.revision))
    found = [row for row in sql("SELECT prefix, keys, writes FROM prefixes(1)") if is_users(row[0])]
    assert found == [(prefix, keys[prefix], writes[prefix]) for prefix in sorted(writes)]
    queued = "count(*) FILTER (key_text LIKE '/etcray/queues/jobs/ready/%' AND op = 'put')"
    receipts = "count(*) FILTER (contains(key_text, '.etcray/'))"
    assert sql(f"SELECT {queued}, {receipts} FROM history") == [(run.record["queued"], 0)]
    assert_locks_agree(run, sql)


def assert_locks_agree(run, sql):
    expected = sorted(run.record["locks"], key=lambda one: one["request_revision"])
    columns = f"{', '.join(expected[0])}, epoch_ms(wait), epoch_ms(duration)"
    times = dict(sql("SELECT DISTINCT mod_revision, epoch_ms(committed_at) FROM history"))

    def between(first, last):
        return first and last and times[last] - times[first]

    assert sql(f"SELECT {columns} FROM locks ORDER BY request_revision") == [
        (
            *one.values(),
            between(one["request_revision"], one["acquire_revision"] or one["end_revision"]),
            between(one["acquire_revision"], one["end_revision"]),
        )
        for one in expected
    ]


def test_sql_agrees(run):
    assert_tables_agree(run, run.sql)


def test_an_export_agrees(run):
    run.command("history", "export", run.directory / "export")
    with duckdb.connect(run.directory / "export/_history.duckdb", read_only=True) as stock:
        assert_tables_agree(run, lambda sql: stock.execute(sql).fetchall())


def test_the_change_feed_agrees(run):
    for prefix, since in (("", 0), ("/cache/", run.samples[1])):
        feed = [one for one in run.kv.changes(prefix, since, follow=False) if is_users(one.key.decode())]
        found = [
            (one.revision, one.key.decode(), loaded(one.text), loaded(one.previous_text)) for one in feed
        ]
        assert found == [one for one in run.with_previous() if one[0] > since and one[1].startswith(prefix)]


def test_log_and_diff_agree(run):
    first, _, last = run.samples
    rows = json.loads(run.command("log", "/", "--prefix"))["changes"]
    rows = [row for row in rows if not row["key"].startswith("/locks/")]
    found = [(row["mod_revision"], row["key"], loaded(row["value"])) for row in rows]
    assert sorted(found) == [one[:3] for one in run.changes]
    rows = json.loads(run.command("log", "--since", first, "--until", last))["entries"]
    found = [(row["mod_revision"], row["key"]) for row in rows if not row["key"].startswith("/locks/")]
    assert sorted(found) == [one[:2] for one in run.changes if first < one.revision <= last]
    rows = json.loads(run.command("diff", first, last))["changes"]
    found = [
        (row["key"], loaded(row["old_value"]), loaded(row["new_value"]))
        for row in rows
        if is_users(row["key"])
    ]
    assert found == run.differences(first, last)


def test_the_plan_of_an_undo_agrees(run):
    for prefix, revision in zip((*DICTIONARIES[:2], RESULTS), run.samples, strict=True):
        plan = run.kv.plan_restore(prefix, revision)
        planned = [(one.key.decode(), loaded(one.value)) for one in plan.writes]
        differences = run.differences(revision, run.revision)
        expected = [(key, old) for key, old, _ in differences if key.startswith(prefix)]
        assert planned == [one for one in expected if not one[0].endswith("/brief")]
        assert plan.leased_keys == plan.own_keys == ()


def test_the_locks_of_etcdctl_and_of_the_lock_service_are_listed(tmp_path):
    """etcdctl uses Go's `concurrency.Mutex`. It waits for a Python client, whose key has a value."""
    with serving(tmp_path) as served:
        kv, address = served.kv, served.gateway.address
        with kv.lock("/locks/a", ttl=600) as lock:
            token = lock.fencing_token
            waiter = subprocess.Popen([require_etcdctl(), "--endpoints", address, "lock", "/locks/a", "true"])
            wait_until(lambda: len(kv.get_prefix("/locks/a/").kvs) == 2)
        assert waiter.wait(60) == 0
        body = json.dumps({"name": base64.b64encode(b"/locks/a").decode()}).encode()
        urllib.request.urlopen(f"http://{address}/v3/lock/lock", body, timeout=60).close()
        columns = f"pid, outcome, is_certain, request_revision - {token}, acquire_revision - {token}"
        assert kv.sql(f"SELECT {columns} FROM locks WHERE name = '/locks/a' ORDER BY 4").fetchall() == [
            (os.getpid(), "released", True, 0, 0),
            (None, "released", False, 1, 2),
            (None, "held", False, 4, 4),
        ]
