"""`etcray up` and `etcray status` as a service manager or a script sees them, without Ray."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys

import msgspec
import pytest
from typer.testing import CliRunner

from etcray.cli.cluster import detaching, up
from etcray.cli.cluster.screen import changes
from etcray.cli.main import app, exit_code_of
from etcray.config.options import LaunchOptions
from etcray.errors import ClusterError, ClusterNotFoundError, NotReadyError
from etcray.health import kinds
from etcray.health.supervised import conclude
from etcray.launching.serving.readiness import describe_missing
from etcray.launching.serving.systemd import Notifier
from etcray.runtime import ray_private, ray_settings, run_file
from etcray.runtime.ray_connection import RayDiedError, RaySession
from tests.cli.test_running_clusters import STATUS
from tests.examples.blocks import example

LEADERLESS = conclude(msgspec.structs.replace(STATUS, serving=False, leader=0), [kinds.NO_LEADER.found()])


class Scripted:
    """In place of `Cluster`: each look returns or raises the next item."""

    name = "jobs"
    _session = RaySession("127.0.0.1:1", "", is_own=True)

    def __init__(self, *looks):
        self.looks = list(looks)
        self.launches = []
        self.stops = 0

    def launch_with(self, options, tell):
        self.launches.append(options)
        tell("warning: of the launch")
        return self

    def wait_ready(self, watch, tell):
        watch(STATUS)
        return STATUS

    def look(self):
        if isinstance(item := self.looks.pop(0), Exception):
            raise item
        return item

    status = look

    def stop(self):
        self.stops += 1

    def close(self):
        pass


@pytest.fixture
def run(tmp_path, monkeypatch):
    def run(cluster, **options):
        monkeypatch.setattr(up, "Cluster", cluster)
        up.run(LaunchOptions(data_dir=str(tmp_path), **options), as_json=True)

    monkeypatch.setattr(up, "REFRESH_SECONDS", 0.001)
    handlers = {number: signal.getsignal(number) for number in up.SIGNALS}
    yield run
    for number, handler in handlers.items():
        signal.signal(number, handler)


def test_systemd_hears_ready_each_change_and_stopping(run, monkeypatch, capsys):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")  # an abstract address that the kernel chooses
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + systemd.getsockname()[1:].decode())
        run(Scripted(STATUS, LEADERLESS, LEADERLESS, ClusterNotFoundError()))
        assert [systemd.recv(1000, socket.MSG_DONTWAIT) for _ in range(3)] == [
            b"READY=1\nSTATUS=cluster jobs (1) is ready; member1 leads",
            b"STATUS=cluster jobs (1) does not serve; no leader",
            b"STOPPING=1",
        ]
    assert "NOTIFY_SOCKET" not in os.environ
    printed = capsys.readouterr()
    assert "warning: of the launch" in printed.err
    assert all(msgspec.json.decode(line) for line in printed.out.splitlines())


def test_a_failed_notification_is_a_warning(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "missing"))
    Notifier().stopping()
    assert "warning: cannot notify systemd" in capsys.readouterr().err


def test_a_ray_that_keeps_dying_is_restarted_and_then_fails(run):
    died = RayDiedError()
    died.process = "raylet"
    cluster = Scripted(*[died] * 9)
    with pytest.raises(NotReadyError, match="raylet died, after 3 restarts") as failed:
        run(cluster, from_snapshot="saved.db", nodes=1)
    assert exit_code_of(failed.value) == 1
    assert [one.is_restart for one in cluster.launches] == [False, True, True, True]
    assert cluster.stops == 4


@pytest.mark.parametrize(("status", "code"), [(STATUS, 0), (LEADERLESS, 3)])
@pytest.mark.parametrize("words", [[], ["--json"]])
def test_the_exit_code_of_status_says_whether_the_cluster_serves(monkeypatch, status, code, words):
    monkeypatch.setattr("etcray.cluster.Cluster.connect", lambda *_: Scripted(status))
    done = CliRunner().invoke(app, ["status", *words], catch_exceptions=False)
    assert (done.exit_code, "member1" in done.stdout) == (code, True)


CHILD = """
import logging, os
from etcray.cli.cluster import detaching
from etcray.errors import *
with detaching.reporting() as parent:
    """
ENDED = "the background process ended with exit code"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "code", "error", "copied"),
    [
        ("print('Error: noise'); parent.show('old'); raise OptionsError('no\\nway')", 2, "no\nway", "old\n"),
        ("logging.getLogger('etcray').warning('logged'); raise RayError('no Ray')", 1, "no Ray", "logged\n"),
        ("raise SystemExit('ImportError: ray')", 1, f"{ENDED} 1. Its log ends with:\nImportError: ray", ""),
        ("parent.show('starting'); os._exit(7)", 1, f"{ENDED} 7", "starting\n"),
    ],
)
def test_a_detached_start_passes_on_warnings_the_error_and_the_exit_code(
    tmp_path, capsys, script, code, error, copied
):
    (tmp_path / "log").write_text("an earlier start\n")
    with pytest.raises(ClusterError) as failed:
        detaching.start([sys.executable, "-c", CHILD + script], tmp_path / "log")
    assert (exit_code_of(failed.value), str(failed.value), capsys.readouterr().err) == (code, error, copied)


def test_a_record_from_before_a_reboot_with_the_same_process_id_is_not_a_serving_cluster(
    tmp_path, monkeypatch
):
    record = (
        '{"name": "default", "data_directory": "/", "process_id": $$, "process_started": 1, '
        '"is_command": true, "endpoints": ["127.0.0.1:1"], "boot_id": "earlier"}'
    )
    script = f"#!/bin/sh\ncat >{tmp_path}/default.json <<EOF\n{record}\nEOF\nsleep 0.3; exit 7"
    (tmp_path / "python").write_text(script)
    (tmp_path / "python").chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path))
    with pytest.raises(NotReadyError, match="exit code 7"):
        up.run_detached(LaunchOptions(data_dir=str(tmp_path)), False, [])
    assert run_file.read("default").endpoints


@pytest.mark.parametrize("words", [[], ["--detach"]])
def test_another_platform_is_refused_in_one_line_before_anything_is_created(tmp_path, monkeypatch, words):
    monkeypatch.setattr(sys, "platform", "darwin")
    done = CliRunner().invoke(app, ["up", "--data-dir", str(tmp_path), *words])
    assert re.fullmatch(r"etcray servers run only on Linux, not on macOS.*", str(done.exception))
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("is_wanted", [False, True])
def test_under_uv_run_the_working_directory_is_uploaded_only_on_request(monkeypatch, is_wanted):
    from ray._private import worker
    from ray._private.runtime_env import uv_runtime_env_hook

    monkeypatch.setattr(uv_runtime_env_hook, "_get_uv_run_cmdline", lambda: ["uv", "run", "etcray", "up"])
    monkeypatch.setattr(uv_runtime_env_hook, "hook", lambda _: "uploaded")
    monkeypatch.setattr(ray_private, "reload_settings", lambda *_: None)  # this process may be connected
    if is_wanted:
        monkeypatch.setenv("RAY_ENABLE_UV_RUN_RUNTIME_ENV", "1")
    handler = signal.getsignal(signal.SIGTERM)
    with ray_settings.settings({}, on_loopback=False):
        assert worker._maybe_modify_runtime_env(None, False) == ("uploaded" if is_wanted else None)
    signal.signal(signal.SIGTERM, handler)
    assert worker._maybe_modify_runtime_env(None, False) == "uploaded", "the program's own ray.init()"


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd-analyze is not installed")
def test_systemd_accepts_the_unit_in_the_manual(tmp_path):
    unit = example("configuration.md", "[Unit]")
    (tmp_path / "etcray.service").write_text(unit.replace("/opt/etcray/bin/etcray", sys.executable))
    command = ["systemd-analyze", "verify", "--man=no", tmp_path / "etcray.service"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, [line for line in done.stderr.splitlines() if "etcray" in line]) == (0, [])


def test_a_member_that_cannot_reach_another_is_reported_during_and_after_the_start():
    member = msgspec.structs.replace(STATUS.members[0], unreachable="cannot reach member2")
    cut_off = msgspec.structs.replace(STATUS, members=(member,))
    assert describe_missing(cut_off) == "member1 cannot reach member2"
    assert changes(STATUS, cut_off) == ["member1 (pid 7) is serving: cannot reach member2"]
    assert changes(cut_off, STATUS) == ["member1 (pid 7) is serving"]
