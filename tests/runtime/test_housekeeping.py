"""Run records and Ray's directory survive a logout and the cleaning of /tmp."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import msgspec
import pytest

from etcray.errors import OptionsError
from etcray.runtime import ray_directory, run_file
from etcray.support.processes import boot_id, process_lives, process_started, stat_fields, wait_until_gone
from tests.waiting import wait_for

LIVING = run_file.RunRecord(
    name="jobs",
    data_directory="/data/jobs",
    process_id=os.getpid(),
    process_started=process_started(os.getpid()),
    is_command=True,
)
DEAD = msgspec.structs.replace(LIVING, process_started=1.0)


@pytest.fixture
def login(tmp_path, monkeypatch):
    """The environment of a login session."""
    monkeypatch.delenv("ETCRAY_RUN_DIR")
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    for name, folder in (("HOME", "home"), ("XDG_RUNTIME_DIR", "runtime")):
        (tmp_path / folder).mkdir()
        monkeypatch.setenv(name, str(tmp_path / folder))
    return tmp_path


def test_a_record_outlasts_the_login_session(login, monkeypatch):
    run_file.write(LIVING)
    shutil.rmtree(login / "runtime")
    monkeypatch.delenv("XDG_RUNTIME_DIR")
    assert run_file.read_all() == [LIVING]


@pytest.mark.parametrize("place", ["runtime/etcray", "home/.cache/etcray/run"])
def test_the_record_of_an_earlier_release_is_found_and_removed(login, place):
    run_file.write(DEAD)
    content = msgspec.to_builtins(LIVING)
    del content["boot_id"]
    (login / place).mkdir(parents=True)
    (login / place / "jobs.json").write_bytes(msgspec.json.encode(content))
    assert run_file.read_all() == [LIVING]
    run_file.remove("jobs")
    assert not list(login.rglob("*.json"))


def test_without_a_writable_home_the_runtime_directory_is_used(login):
    (login / "home").rmdir()
    (login / "home").touch()
    run_file.write(LIVING)
    assert (login / "runtime" / "etcray" / "jobs.json").exists()
    assert run_file.read_all() == [LIVING]


def test_a_process_of_an_earlier_boot_is_not_the_launcher():
    assert msgspec.structs.replace(LIVING, boot_id=boot_id()).launcher_lives
    assert not msgspec.structs.replace(LIVING, boot_id="another").launcher_lives


def test_the_released_launcher_of_a_cluster_on_several_machines_is_a_command(tmp_path, monkeypatch):
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path))
    run_file.write(msgspec.structs.replace(LIVING, is_command=False, outlives_sigterm=True))
    assert run_file.read("jobs").is_command


def test_the_sockets_of_a_joined_ray_stay_fresh(tmp_path, monkeypatch):
    monkeypatch.setattr(ray_directory, "REFRESH_SECONDS", 0.01)
    (tmp_path / "session" / "sockets").mkdir(parents=True)
    (raylet := tmp_path / "session" / "sockets" / "raylet").touch()
    os.utime(raylet, (0, 0))
    ray_directory.protect_session(tmp_path / "session")
    wait_for(lambda: raylet.stat().st_mtime, "a new timestamp")
    shutil.rmtree(tmp_path / "session")


def test_a_file_of_the_user_is_neither_replaced_nor_removed(tmp_path, monkeypatch):
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path))
    path = tmp_path / "jobs.json"
    path.write_text('["mine"]')
    with pytest.raises(OptionsError, match="was not written by etcray"):
        run_file.write(LIVING)
    run_file.remove("jobs")
    assert path.read_text() == '["mine"]'
    path.write_bytes(b"")  # as after a power loss
    run_file.write(LIVING)
    assert run_file.read("jobs") == LIVING


@pytest.mark.skipif(not shutil.which("systemd-tmpfiles"), reason="systemd-tmpfiles is not installed")
def test_systemd_tmpfiles_skips_rays_directory(tmp_path, monkeypatch):
    cleaned = tmp_path / "tmp"
    (cleaned / "other").mkdir(parents=True)
    monkeypatch.setenv("ETCRAY_RAY_DIR", str(cleaned))
    monkeypatch.setattr(ray_directory, "PARENT_BYTES_MAX", 4096)
    directory = ray_directory.create()
    token, unprotected = ray_directory.write_token(directory), ray_directory.write_token(cleaned / "other")
    (joined := cleaned / "ray" / "session").mkdir(parents=True)
    ray_directory.protect_session(joined)
    of_joined = ray_directory.write_token(joined)
    (tmp_path / "clean.conf").write_text(f"d {cleaned} - - - 0\n")
    subprocess.run(["systemd-tmpfiles", "--clean", tmp_path / "clean.conf"], check=True)
    assert (token.exists(), of_joined.exists(), unprotected.exists()) == (True, True, False)
    ray_directory.remove(str(directory))
    assert not directory.exists()


def test_timestamps_in_rays_directory_stay_fresh_except_those_of_logs(monkeypatch):
    monkeypatch.setattr(ray_directory, "REFRESH_SECONDS", 0.01)
    directory = ray_directory.create()
    try:
        (directory / "logs").mkdir()
        log = directory / "logs" / "old.err"
        log.touch()
        kept = [ray_directory.write_token(directory), directory / "logs", directory]
        for path in (log, *kept):
            os.utime(path, (0, 0))
        wait_for(lambda: all(path.stat().st_mtime > time.time() - 600 for path in kept), lambda: "old times")
        assert log.stat().st_mtime == 0
    finally:
        ray_directory.remove(str(directory))


@pytest.mark.parametrize(("chosen", "why"), [("/" + "x" * 40, "too long"), ("/run/user/7", "logout")])
def test_an_unfit_place_for_rays_directory_is_reported(monkeypatch, chosen, why):
    monkeypatch.setenv("XDG_RUNTIME_DIR", "/run/user/7")
    monkeypatch.setenv("ETCRAY_RAY_DIR", chosen)
    directory = ray_directory.create()
    ray_directory.remove(str(directory))
    assert directory.parent == Path("/tmp")
    (warning,) = ray_directory.warnings()
    assert why in warning


def test_a_process_lives_until_its_last_thread_has_ended():
    """Only then are its ports and locks free."""
    code = (
        "import ctypes, threading; threading.Thread(target=input).start(); ctypes.CDLL(None).pthread_exit(0)"
    )
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE) as process:
        wait_for(lambda: stat_fields(process.pid)[0] == "Z", lambda: "a running main thread")
        is_alive = process_lives(process.pid)
        process.kill()
        assert (is_alive, wait_until_gone([process.pid], 30.0)) == (True, [])
