"""One real cluster in the background, through what its host does to it over months."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from etcray import Client
from etcray.runtime import run_file
from etcray.support.processes import descendants, wait_until_gone
from etcray_bench import failures
from tests.cluster.ray_nodes import RayNodes
from tests.upgrade.releases import declare_version
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster

WAIT_SECONDS = 120.0


def etcray(*words):
    command = [sys.executable, "-m", "etcray.cli", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def titles(launcher):
    found = {}
    for process_id in descendants(launcher):
        with suppress(OSError):
            found[process_id] = Path(f"/proc/{process_id}/comm").read_text().strip()
    return found


@pytest.fixture
def systemd(tmp_path, monkeypatch):
    """The notification socket, in a login session on a machine with 24 cores."""
    (tmp_path / "sitecustomize.py").write_text("import os; os.cpu_count = lambda: 24")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), *filter(None, sys.path)]))
    monkeypatch.delenv("ETCRAY_RUN_DIR")
    for name in ("XDG_STATE_HOME", "XDG_RUNTIME_DIR"):
        (tmp_path / name).mkdir()
        monkeypatch.setenv(name, str(tmp_path / name))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind("")
        listener.settimeout(WAIT_SECONDS)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + listener.getsockname()[1:].decode())
        yield listener


def hear(systemd, message):
    while message not in systemd.recv(1000).decode().splitlines():
        pass


def upgrade(site, name, version):
    """The launcher runs the new version afterwards, in the same process and with the same Ray."""
    before = run_file.read(name)
    declare_version(site, version)
    done = etcray("restart", f"--name={name}")
    assert (done.returncode, "still runs" in done.stdout + done.stderr) == (0, False), done.stderr
    assert run_file.read(name) == replace(before, version=version)
    assert before.launcher_lives


@pytest.mark.long(part="versions")
def test_a_launcher_in_a_joined_ray_is_upgraded_and_then_stops_its_cluster(tmp_path, systemd, monkeypatch):
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    nodes = RayNodes("head")
    try:
        where = f"--address={nodes.address}", f"--data-dir={tmp_path}/data", "--listen=127.0.0.1:0"
        assert etcray("up", "--detach", "--nodes=1", "--no-history", *where).returncode == 0
        upgrade(tmp_path, "default", "7.0")
        (member,) = json.loads(etcray("status", "--json").stdout)["members"]
        assert etcray("down").returncode == 0
        assert wait_until_gone([member["process_id"]], WAIT_SECONDS) == []
    finally:
        etcray("down")
        nodes.kill_everything()


@pytest.mark.long(part="scenarios")
def test_it_survives_a_logout_upgrades_and_the_death_of_its_ray(tmp_path, systemd):
    name = f"--name=service-{os.getpid()}"
    with socket.create_server(("127.0.0.1", 0)) as free:  # a fixed port: a restart must find it free again
        endpoint = f"127.0.0.1:{free.getsockname()[1]}"
    options = ["--nodes=1", "--no-history", f"--listen={endpoint}", "--durability=written"]
    started = etcray("up", name, f"--data-dir={tmp_path / 'data'}", *options, "--detach", "--json")
    assert started.returncode == 0, started.stderr
    answer = json.loads(started.stdout)
    launcher = answer["process_id"]
    try:
        assert "starting Ray" in started.stderr
        assert "WARNING: durability" in started.stderr
        assert etcray("status", name, "--require=healthy").returncode == 0
        hear(systemd, "READY=1")
        assert sum(title.startswith("ray::") for title in titles(launcher).values()) <= 4
        with Client(endpoint, timeout=WAIT_SECONDS) as kv:
            kv.put("kept", "yes")

        shutil.rmtree(tmp_path / "XDG_RUNTIME_DIR")
        (run_file.run_directory() / f"{answer['name']}.json").unlink()
        wait_for(lambda: run_file.read(answer["name"]), "the run record", WAIT_SECONDS)
        assert etcray("status", name).returncode == 0

        upgrade(tmp_path, answer["name"], "7.0")

        failures.expect("died")
        failures.expect("failed", matching=" supervisor failed ")  # its calls to Ray raise
        for victim in ("raylet", "gcs_server"):
            before, directory = titles(launcher), run_file.read(answer["name"]).ray_directory
            os.kill(next(process for process, title in before.items() if title == victim), signal.SIGKILL)
            hear(systemd, f"STATUS=Ray's {victim} died")
            hear(systemd, "READY=1")
            assert (wait_until_gone(list(before), 5.0), os.path.exists(directory)) == ([], False)
            with Client(endpoint, timeout=WAIT_SECONDS) as kv:
                assert kv.get("kept").text == "yes"

        upgrade(tmp_path, answer["name"], "8.0")
        failures.kill(json.loads(etcray("status", name, "--json").stdout)["members"][0]["process_id"])
        with Client(endpoint, timeout=WAIT_SECONDS) as kv:
            assert kv.get("kept").text == "yes"
        before, directory = titles(launcher), run_file.read(answer["name"]).ray_directory
        assert etcray("down", name).returncode == 0
        assert (wait_until_gone(list(before), 5.0), os.path.exists(directory)) == ([], False)
        hear(systemd, "STOPPING=1")
        assert etcray("status", name).returncode == 1
    finally:
        if wait_until_gone([launcher], 0.0):
            os.kill(launcher, signal.SIGTERM)
            wait_until_gone([launcher], WAIT_SECONDS)
