"""The logs of an own Ray are bounded."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcray.runtime import ray_directory, ray_logs
from tests.waiting import wait_for

BLOCK = 64 * 1024


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(ray_logs, "FILE_BYTES_MAX", 4 * BLOCK)
    monkeypatch.setattr(ray_logs, "KEPT_BYTES", BLOCK)
    monkeypatch.setattr(ray_logs, "TOTAL_BYTES_MAX", 10 * BLOCK)


@pytest.fixture
def logs(tmp_path: Path) -> Path:
    (tmp_path / "logs" / "events").mkdir(parents=True)
    return tmp_path / "logs"


@pytest.mark.parametrize("mode", ["ab", "wb"])
def test_a_large_file_keeps_its_end_and_its_writer(logs, mode):
    path, end = logs / "raylet.out", os.urandom(BLOCK)
    with path.open(mode, buffering=0) as file:
        file.write(os.urandom(4 * BLOCK) + end)
        ray_logs.trim(logs.parent, list)
        file.write(b"next line")
        ray_logs.trim(logs.parent, list)
    assert (logs / "raylet.out.1").read_bytes() == end
    assert path.read_bytes().lstrip(b"\0") == b"next line"
    assert path.stat().st_blocks * 512 < BLOCK


@pytest.mark.parametrize(("size", "files_max", "left"), [(2 * BLOCK, 100, "04567"), (0, 3, "067")])
def test_the_oldest_files_go_unless_a_process_has_them_open(logs, monkeypatch, size, files_max, left):
    monkeypatch.setattr(ray_logs, "FILES_MAX", files_max)
    for number in range(8):
        path = logs / "events" / str(number)
        path.write_bytes(os.urandom(size))
        os.utime(path, (number, number))
    with (logs / "events" / "0").open():
        ray_logs.trim(logs.parent, lambda: [os.getpid()])
    assert "".join(sorted(os.listdir(logs / "events"))) == left


def test_the_target_of_a_link_is_left_alone(logs, tmp_path):
    other = tmp_path / "other"
    other.write_bytes(os.urandom(20 * BLOCK))
    (logs / "link").symlink_to(other)
    ray_logs.trim(logs.parent, list)
    assert other.stat().st_size == 20 * BLOCK


def test_the_directory_of_an_own_ray_is_trimmed_while_it_exists(monkeypatch):
    monkeypatch.setattr(ray_logs, "TRIM_SECONDS", 0.01)
    directory = ray_directory.create()
    try:
        session = directory / ray_directory.OPEN_DIRECTORY / "session_1"
        (session / "logs").mkdir(parents=True)
        (session / "logs" / "gcs_server.out").write_bytes(os.urandom(5 * BLOCK))
        session.with_name("session_latest").symlink_to(session)
        wait_for(lambda: (session / "logs" / "gcs_server.out").stat().st_size == 0 or None, "an emptied log")
    finally:
        ray_directory.remove(str(directory))
