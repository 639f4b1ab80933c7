"""Clusters of earlier releases are upgraded by `etcray restart` while clients write, or are stopped for it.

`.ci/run` has the newest release of each kind, and `.ci/long` all others."""

from __future__ import annotations

import io
import json
import os
import re
import signal
import subprocess
import sys
import tarfile
import threading
import urllib.request
from pathlib import Path

import psutil
import pytest

import etcray
import etcray_storage
from etcray import Client
from etcray.runtime import run_file, state_file
from etcray_bench import failures
from etcray_storage import versions
from tests.upgrade.releases import ROLLING, STOPPED
from tests.waiting import until_next_tick, wait_for

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[2]
PACKAGES = ("actors/etcray", "storage/etcray_storage")
OLDER = pytest.mark.long(part="versions")


@pytest.fixture(autouse=True)
def always_try_to_add(monkeypatch):
    """The load then sends ADD to every mixture of versions."""
    monkeypatch.setattr("etcray.client.objects.counters.WITHOUT_ADD_SECONDS", 0)


def newest_and_older(releases):
    return [releases[-1], *(pytest.param(release, marks=OLDER) for release in releases[:-1])]


class Installation:
    """A directory on the path of every process, whose packages are replaced as `pip install` does it."""

    def __init__(self, directory):
        self._site = directory / "site"
        self._site.mkdir()
        # conda-forge's Python lacks this flag, which the two oldest releases need. No test cuts the power.
        (self._site / "sitecustomize.py").write_text("import os; vars(os).setdefault('RWF_DSYNC', 0)")
        self._environment = {**os.environ, "PYTHONPATH": str(self._site)}

    def install(self, *paths):
        for path in paths:
            link = self._site / path.name
            link.unlink(missing_ok=True)
            link.symlink_to(path)

    def install_this_version(self):
        """As this process has it: a wheel has libraries beside its packages."""
        packages = [Path(package.__path__[0]) for package in (etcray, etcray_storage)]
        self.install(*packages, *packages[1].parent.glob("etcray*__mypyc.*.so"))

    def etcray(self, *arguments):
        command = [sys.executable, "-m", "etcray.cli", *arguments, "--name", "rolling"]
        done = subprocess.run(command, env=self._environment, capture_output=True, text=True, timeout=280)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout if "--json" in arguments else done.stdout + done.stderr

    def status(self):
        return json.loads(self.etcray("status", "--json"))

    def status_once_started(self):
        """`up` does not wait for the history. If the packages are replaced while an actor starts, it loads
        parts of two releases and may fail."""

        def attempt():
            status = self.status()
            return status["history"]["phase"] == "serving" and status

        return wait_for(attempt, "the history")


def check_out(directory, release):
    archive = subprocess.run(["git", "archive", release, *PACKAGES], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"this checkout lacks commit {release}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as tar:
        tar.extractall(directory, filter="data")
    return [directory / package for package in PACKAGES]


class Load(threading.Thread):
    """Puts, transactions, leases, additions, deletions and compactions."""

    def __init__(self, endpoints):
        super().__init__()
        self._endpoints = endpoints
        self.ending = threading.Event()
        self.rounds = 0
        self.error = None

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


def pause_in_a_replacement(machine, status):
    """Stops the supervisor once it has added the learner that replaces a follower without a disk."""
    lost = next(one for one in status["members"] if one["id"] != status["leader"])
    os.kill(lost["process_id"], signal.SIGSTOP)
    Path(lost["data_directory"]).rename(Path(lost["data_directory"]).parents[2] / "lost")
    failures.kill(lost["process_id"])
    wait_for(lambda: "?replaces=" in listed(status), "the learner")
    os.kill(status["supervisor"]["process_id"], signal.SIGSTOP)
    assert "?replaces=" in listed(status)


def listed(status):
    url = f"http://{status['endpoints'][0]}/v3/cluster/member/list"
    with urllib.request.urlopen(url, b"{}", timeout=60) as response:
        return response.read().decode()


@OLDER
@pytest.mark.timeout(600)
@pytest.mark.parametrize("holds", [False, True])
def test_a_released_cluster_is_upgraded_under_load_and_during_a_replacement(tmp_path, holds):
    failures.expect("died", matching="who=supervisor")
    failures.expect("cannot_open")
    machine = Installation(tmp_path)
    machine.install(*check_out(tmp_path / "released", ROLLING[0]))
    machine.etcray(
        "up", "--detach", "--data-dir", str(tmp_path / "data"), "--listen=127.0.0.1:0", "--gateways=2"
    )
    try:
        before = machine.status_once_started()
        assert before["supported_version"] == 7, "that is not the released version"
        load = Load(before["endpoints"])
        load.start()
        try:
            wait_for(lambda: load.rounds > 10 or load.error, "writes before the upgrade")
            machine.etcray("config", "set", "history-redact=/secrets/")
            pause_in_a_replacement(machine, before)
            machine.install_this_version()
            failures.kill(before["supervisor"]["process_id"])
            wait_for(lambda: not re.search(r"\?|isLearner", listed(before)), "the replacement", seconds=120)
            wait_for(lambda: len(machine.status()["members"]) == 3, "the end of the lost member")
            told = machine.etcray("restart", *(["--hold-cluster-version"] if holds else []))
            assert ("ends the chance of a rollback" in told) != holds
            if holds:
                assert machine.status()["cluster_version"] == 7
                with pytest.raises(AssertionError, match="is held back"):
                    machine.etcray("config", "set", "history-redact=/more/")
                machine.etcray("config", "set", f"cluster-version={versions.NEWEST}")
            assert "/more/,/secrets/" in machine.etcray("config", "set", "history-redact=/more/")
            done = load.rounds
            wait_for(lambda: load.rounds > done + 10 or load.error, "writes after the upgrade")
        finally:
            load.ending.set()
            load.join()
        assert load.error is None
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


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", newest_and_older(ROLLING[1:]))
def test_a_release_keeps_its_settings_through_an_upgrade_and_a_rollback_under_load(tmp_path, release):
    machine, released = Installation(tmp_path), check_out(tmp_path / "released", release)
    machine.install(*released)
    options = "--listen=127.0.0.1:0", "--gateways=2", "--audit=16M", "--max-txn-ops=77"
    machine.etcray("up", "--detach", "--data-dir", str(tmp_path / "data"), *options)
    try:
        load = Load(endpoints := machine.status_once_started()["endpoints"])
        load.start()
        try:
            machine.etcray("config", "set", "history-redact=/a/")
            machine.install_this_version()
            machine.etcray("restart", "--hold-cluster-version")
            after = machine.status()
            assert {one["restarts"] for one in (*after["members"], *after["gateways"], after["history"])} == {
                1
            }
            assert "/a/,/b/" in machine.etcray("config", "set", "history-redact=/b/")
            machine.install(*released)
            machine.etcray("restart")
            assert "/a/,/b/,/c/" in machine.etcray("config", "set", "history-redact=/c/")
        finally:
            load.ending.set()
            load.join()
        assert load.error is None
        spec = state_file.load(tmp_path / "data" / "rolling", "rolling")
        assert (spec.client_api.max_txn_ops, spec.history.audit_bytes) == (77, 16 << 20)
        with Client(endpoints, timeout=60) as kv:
            assert kv.get("counter").version == load.rounds > 10
    finally:
        machine.etcray("down")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", newest_and_older(STOPPED))
def test_an_older_release_is_left_alone_until_it_is_stopped(tmp_path, release):
    machine = Installation(tmp_path)
    machine.install(*check_out(tmp_path / "released", release))
    up = ("up", "--detach", "--nodes=1", "--data-dir", str(tmp_path / "data"), "--listen=127.0.0.1:0")
    machine.etcray(*up)
    try:
        before = machine.status_once_started()
        with Client(before["endpoints"], timeout=60) as kv:
            kv.put("key", "value")
        machine.install_this_version()
        for command in (("restart",), ("status",), ("config", "set", "quota-backend-bytes=4G")):
            with pytest.raises(AssertionError, match=r"^Error: .*too old .*etcray down .*etcray up"):
                machine.etcray(*command)
        assert all(psutil.pid_exists(one["process_id"]) for one in (*before["members"], *before["gateways"]))
        # With an address, `down` calls the supervisor instead of signalling the launcher.
        record = run_file.read("rolling")
        machine.etcray("down", *(("--address", record.ray_address) if release != "7824fbb" else ()))
        wait_for(lambda: not record.launcher_lives, "the end of the launcher")
        machine.etcray(*up)
        with Client(machine.status()["endpoints"], timeout=60) as kv:
            assert kv.get("key").text == "value"
    finally:
        machine.etcray("down")
