"""A cluster of the released version is upgraded by `etcray restart` while clients write. With its cluster
version held, it is rolled back, and upgraded again.

One of an older release is refused, and stopped for the upgrade."""

from __future__ import annotations

import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import threading
import urllib.request
import zipfile
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

import etcray
import etcray_storage
from etcray import Client
from etcray.client.core import calls
from etcray.runtime import run_file, state_file
from etcray.support.release import VERSION
from etcray_bench import failures
from etcray_storage.protocol import deadlines, versions
from tests.elections import LONG_ELECTION_MS
from tests.upgrade.releases import (
    NEWEST_OLDER_VERSION,
    OLDER,
    RELEASED,
    RELEASED_CLUSTER_VERSION,
    RELEASED_VERSION,
    declare_version,
)
from tests.waiting import until_next_tick, wait_for

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[2]
PACKAGES = ("actors/etcray", "storage/etcray_storage")
LONG = pytest.mark.long(part="versions")


SITECUSTOMIZE = """
import os, sys

def record(event, arguments):
    if event == "pickle.find_class" and arguments[0].startswith("etcray"):
        with open(os.path.join(os.path.dirname(__file__), "unpickled"), "a") as file:
            file.write(f"{arguments[0]}:{arguments[1].partition('.')[0]}\\n")

sys.addaudithook(record)
"""


class Installation:
    """A directory on the path of every process, whose files are replaced as `pip install` does it."""

    def __init__(self, directory):
        self._site = directory / "site"
        self._site.mkdir()
        (self._site / "sitecustomize.py").write_text(SITECUSTOMIZE)
        self._environment = {**os.environ, "PYTHONPATH": str(self._site)}

    def install(self, *paths, version):
        new, old = (Path(tempfile.mkdtemp(dir=self._site.parent)) for _ in range(2))
        subprocess.run(["cp", "-a", *paths, new], check=True)
        declare_version(new, version)
        for source, target in ((self._site, old), (new, self._site)):
            for path in list(source.glob("etcray*")):
                path.rename(target / path.name)
        shutil.rmtree(old)

    def install_this_version(self):
        """As this process has it: a wheel has libraries beside its packages."""
        packages = [Path(package.__path__[0]) for package in (etcray, etcray_storage)]
        self.install(*packages, *packages[1].parent.glob("etcray*__mypyc.*.so"), version=VERSION)

    def unpickled(self):
        return set((self._site / "unpickled").read_text().split())

    @contextmanager
    def program(self, path):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen([sys.executable, "-P", path], env=self._environment, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def _run(self, *arguments):
        command = [sys.executable, "-m", "etcray.cli", *arguments, "--name", "rolling"]
        return subprocess.run(command, env=self._environment, capture_output=True, text=True, timeout=280)

    def etcray(self, *arguments):
        done = self._run(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout if "--json" in arguments else done.stdout + done.stderr

    def status(self):
        return json.loads(self.etcray("status", "--json"))

    def status_once_started(self):
        """`up` does not wait for the history, or for more members than a quorum."""

        def attempt():
            status = self.status()
            is_whole = all(one["phase"] == "serving" and one["ready"] for one in status["members"])
            return is_whole and status["history"]["phase"] == "serving" and status

        return wait_for(attempt, "all members and the history")


def check_out(directory, release):
    archive = subprocess.run(["git", "archive", release, *PACKAGES], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"this checkout lacks commit {release}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as tar:
        tar.extractall(directory, filter="data")
    packages = [directory / package for package in PACKAGES]
    # The release's wheel has this archive, by which its processes keep their own modules.
    with zipfile.ZipFile(packages[0] / "sources.zip", "w") as sources:
        for package in packages:
            for source in package.rglob("*.py"):
                sources.write(source, source.relative_to(package.parent))
    return packages


class Load(threading.Thread):
    """Puts, transactions, leases, additions, deletions and compactions."""

    def __init__(self, endpoints, rounds=0):
        super().__init__()
        self._endpoints = endpoints
        self.ending = threading.Event()
        self.rounds = rounds
        self.error = None

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.ending.set()
        self.join()
        assert self.error is None

    def run(self):
        try:
            with Client(self._endpoints, timeout=60) as kv:
                while not self.ending.wait(until_next_tick(0.25)):
                    self._round(kv)
                    self.rounds += 1
        except Exception as error:
            self.error = error

    def _round(self, kv):
        revision = kv.put("counter", str(self.rounds + 1)).revision
        assert kv.counter("rounds").add() == self.rounds + 1
        lease = kv.lease(600)
        kv.put("leased", "value", lease=lease)
        lease.revoke()
        assert kv.get("leased") is None
        if self.rounds % 50 == 49:
            kv.compact(revision - 100)


class Expiring:
    """A TTL entry, a TTL counter and a limiter, which keep their keys from one use to the next."""

    def __init__(self):
        self._uses = 0
        self._deadline = None

    def use(self, kv):
        """Returns whether the entry got a real lease, as it does where the store has no deadlines."""
        self._uses += 1
        cache = kv.dict("/cache/")
        assert cache.get("entry", 0) == self._uses - 1
        cache.set("entry", self._uses, ttl=3_600)
        assert cache.setdefault("first", self._uses, ttl=3_600) == 1

        assert kv.counter("hits", ttl=3_600).add() == self._uses
        deadline = kv.get("/etcray/counters/hits/value").lease
        self._deadline = self._deadline or deadline
        assert deadline == self._deadline
        assert deadlines.is_deadline(deadline)

        limiter = kv.limiter("api", rate=100, per=3_600)
        admission = limiter.try_acquire("light")
        assert (admission.allowed, admission.remaining) == (True, 100 - self._uses)
        assert limiter.try_acquire("heavy", cost=100).allowed == (self._uses == 1)

        cache.set("brief", True, ttl=0.5)
        wait_for(lambda: kv.get("/cache/brief") is None, "the deletion of an overdue entry")
        lease = kv.get("/cache/entry").lease
        assert deadlines.is_deadline(lease)
        return kv._call(calls.time_to_live(lease, False)).granted_ttl > 0


def pause_in_a_replacement(machine, status):
    """Stops the supervisor once it has added the learner that replaces a follower without a disk."""
    lost = next(one for one in status["members"] if one["id"] != status["leader"])
    os.kill(lost["process_id"], signal.SIGSTOP)
    Path(lost["data_directory"]).rename(Path(lost["data_directory"]).parents[2] / "lost")
    failures.kill(lost["process_id"])
    wait_for(lambda: "isLearner" in listed(status), "the learner")
    os.kill(status["supervisor"]["process_id"], signal.SIGSTOP)
    assert "isLearner" in listed(status)


def listed(status):
    url = f"http://{status['endpoints'][0]}/v3/cluster/member/list"
    with urllib.request.urlopen(url, b"{}", timeout=60) as response:
        return response.read().decode()


@LONG
@pytest.mark.timeout(600)
def test_a_released_cluster_is_upgraded_under_load_and_during_a_replacement(tmp_path):
    failures.expect("died", matching="who=supervisor")
    failures.expect("cannot_open")
    machine = Installation(tmp_path)
    machine.install(*check_out(tmp_path / "released", RELEASED), version=RELEASED_VERSION)
    machine.etcray(
        "up", "--detach", "--data-dir", str(tmp_path / "data"), "--listen=127.0.0.1:0", "--gateways=2"
    )
    try:
        before = machine.status_once_started()
        assert before["supervisor"]["version"] == RELEASED_VERSION
        with Load(before["endpoints"]) as load:
            wait_for(lambda: load.rounds > 10 or load.error, "writes before the upgrade")
            machine.etcray("config", "set", "history-redact=/secrets/")
            pause_in_a_replacement(machine, before)
            machine.install_this_version()
            failures.kill(before["supervisor"]["process_id"])
            wait_for(lambda: "isLearner" not in listed(before), "the replacement", seconds=120)
            wait_for(lambda: len(machine.status()["members"]) == 3, "the end of the lost member")
            machine.etcray("restart")
            assert "/more/,/secrets/" in machine.etcray("config", "set", "history-redact=/more/")
            done = load.rounds
            wait_for(lambda: load.rounds > done + 10 or load.error, "writes after the upgrade")
        after = machine.status()
        assert (after["transport"], after["alarms"]) == ("ray", [])
        assert {actor["restarts"] for actor in (*after["members"], after["history"])} == {1}
        assert (after["cluster_version"], after["supported_version"]) == (versions.NEWEST, versions.NEWEST)
        with Client(after["endpoints"], timeout=60) as kv:
            kv.put("/secrets/a", "hunter2")
            assert kv.sql("SELECT value FROM history_of('/secrets/a')").fetchall() == [(None,)]
            counter = kv.get("counter")
            assert (counter.text, counter.version) == (str(load.rounds), load.rounds)
            assert kv.sql("SELECT count(*) FROM history WHERE key_text = 'counter'").fetchall() == [
                (load.rounds,)
            ]
    finally:
        machine.etcray("down")


def upgrade_beside_a_program(machine):
    with machine.program(Path(__file__).with_name("running_program.py")) as program:
        assert "under way\n" in program.stdout
        recorded = Path(__file__).with_name(f"sent_by_{RELEASED}.txt").read_text().split()
        assert "etcray.supervisor.actor:Supervisor" in machine.unpickled()
        assert machine.unpickled() - set(recorded) == set()
        machine.install_this_version()
        with urllib.request.urlopen(f"http://{machine.status()['endpoints'][0]}/", timeout=60) as page:
            assert b"<title>" in page.read()
        machine.etcray("restart", "--hold-cluster-version")
        printed, _ = program.communicate("go on\n", timeout=280)
    results = json.loads(re.search(r"(?m)^results (.*)", printed)[1])
    assert results == {part: [1, 2, 3, 4] for part in ("function", "model", "drain", "consumers")}


def end_the_hold(machine, expiring, held):
    """One client has used the store during the hold, and the other has not."""
    status = machine.status()
    assert (status["cluster_version"], status["is_version_held"]) == (held, True)
    # Clients with the same timeout would share what they know of the store.
    with Client(status["endpoints"], timeout=60) as earlier, Client(status["endpoints"], timeout=61) as later:
        assert expiring.use(earlier) == (held < versions.DEADLINES)
        machine.etcray("config", "set", f"cluster-version={versions.NEWEST}")
        wait_for(lambda: machine.status()["cluster_version"] == versions.NEWEST, "the new cluster version")
        for _ in range(2):
            assert not expiring.use(later)
            expiring.use(earlier)
    status = machine.status()
    assert (status["is_version_held"], status["alarms"]) == (False, [])


def wait_for_the_launcher(version):
    def has_it():
        record = run_file.read("rolling")
        return record and record.version == version

    wait_for(has_it, f"the launcher on {version}")


def kill_the_raylet_and_wait():
    failures.expect("died")
    failures.expect("failed", matching=" supervisor failed ")  # its calls to Ray raise
    before = run_file.read("rolling")
    (raylet,) = (one for one in psutil.Process(before.process_id).children() if one.name() == "raylet")
    raylet.kill()

    def is_back():
        assert before.launcher_lives, Path(before.data_directory, "up.log").read_text()
        now = run_file.read("rolling")
        return now and now.ray_directory != before.ray_directory and now.endpoints

    wait_for(is_back, "the cluster on a new Ray", seconds=200)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("held", [RELEASED_CLUSTER_VERSION, pytest.param(versions.FLOOR, marks=LONG)])
def test_the_release_keeps_its_settings_through_an_upgrade_and_a_rollback_under_load(tmp_path, held):
    expiring, has_leases = Expiring(), held < versions.DEADLINES
    machine, released = Installation(tmp_path), check_out(tmp_path / "released", RELEASED)
    machine.install(*released, version=RELEASED_VERSION)
    up = "up", "--detach", f"--data-dir={tmp_path}/data", "--listen=127.0.0.1:0", "--gateways=2"
    # The release's `restart`, which does the rollback, refuses during an election.
    up += (f"--election-timeout={LONG_ELECTION_MS}",)
    if held < RELEASED_CLUSTER_VERSION:
        up += f"--cluster-version={held}", "--hold-cluster-version"
    machine.etcray(*up, "--audit=16M", "--max-txn-ops=77", f"--backup-dir={tmp_path}/backups")
    try:
        with Load(machine.status_once_started()["endpoints"]) as load:
            machine.etcray("config", "set", "history-redact=/a/")
            upgrade_beside_a_program(machine)
            wait_for_the_launcher(VERSION)
            after = machine.status()
            actors = (*after["members"], *after["gateways"], after["history"])
            assert {(one["restarts"], one["version"]) for one in actors} == {(1, VERSION)}
            assert "/a/,/b/" in machine.etcray("config", "set", "history-redact=/b/")
            assert (after["cluster_version"], after["supported_version"]) == (held, versions.NEWEST)
            with Client(after["endpoints"], timeout=60) as kv:
                assert expiring.use(kv) == has_leases

        kill_the_raylet_and_wait()

        with Load(endpoints := machine.status_once_started()["endpoints"], load.rounds) as load:
            machine.install(*released, version=RELEASED_VERSION)
            machine.etcray("restart")
            wait_for_the_launcher(RELEASED_VERSION)
            assert "/a/,/b/,/c/" in machine.etcray("config", "set", "history-redact=/c/")
        spec = state_file.load(tmp_path / "data" / "rolling", "rolling")
        assert (spec.client_api.max_txn_ops, spec.history.audit_bytes) == (77, 16 << 20)
        with Client(endpoints, timeout=60) as kv:
            assert kv.get("counter").version == load.rounds > 10
            assert expiring.use(kv) == has_leases

        with Load(endpoints, load.rounds):
            machine.install_this_version()
            machine.etcray("restart")
            end_the_hold(machine, expiring, held)
    finally:
        machine.etcray("down")


@LONG
@pytest.mark.timeout(600)
def test_an_older_release_is_left_alone_until_it_is_stopped(tmp_path):
    machine = Installation(tmp_path)
    machine.install(*check_out(tmp_path / "released", OLDER[-1]), version=NEWEST_OLDER_VERSION)
    up = ("up", "--detach", "--nodes=1", "--data-dir", str(tmp_path / "data"), "--listen=127.0.0.1:0")
    machine.etcray(*up)
    try:
        before = machine.status_once_started()
        with Client(before["endpoints"], timeout=60) as kv:
            kv.put("key", "value")
        machine.install_this_version()
        with pytest.raises(AssertionError, match=r"(?s)Error: .*etcray down.*etcray up"):
            machine.etcray("restart")
        actors = (before["supervisor"], *before["members"], *before["gateways"])
        assert all(psutil.pid_exists(one["process_id"]) for one in actors)
        machine.etcray("down")
        machine.etcray(*up)
        with Client(machine.status()["endpoints"], timeout=60) as kv:
            assert kv.get("key").text == "value"
    finally:
        machine.etcray("down")
