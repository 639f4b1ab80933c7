"""What commands say if parts of their cluster are dead or silent, and if there is no cluster."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from etcray.cli.cluster import sources, through_ray
from etcray.cli.main import app, message_of
from etcray.errors import ClusterNotFoundError
from etcray.gateway.operations import feed
from etcray.runtime import gateway_records, ray_connection, run_file
from tests.cli.test_running_clusters import STATUS
from tests.cli.test_status import cluster, record_gateway, run, without_ray
from tests.transport.conftest import own_run_directory
from tests.waiting import WAIT_SECONDS

__all__ = ["cluster", "own_run_directory", "without_ray"]

NEEDING_RAY = ("resize 5", "backup", "member list", "restart", "history status", "move-leader m1")
NEEDING_A_GATEWAY = ("put a 1", "get a", "sql 1", "queue ls")


@pytest.fixture
def dead() -> Iterator[str]:
    """An address that refuses connections."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


@pytest.fixture
def hung() -> Iterator[str]:
    """An address that accepts connections, and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"


def error_of(*words: str) -> list[str]:
    error = CliRunner().invoke(app, list(words)).exception
    assert isinstance(error, Exception)
    return message_of(error).splitlines()


def client_error(command: str, endpoint: str) -> list[str]:
    return error_of(*command.split(), f"--endpoints={endpoint}", "--command-timeout=50ms")


def record_launch(head: str, directory: str = "/nowhere/test") -> None:
    """As a launcher leaves it that has joined a Ray, and was killed."""
    launcher = {"process_id": 0, "process_started": 0.0, "is_command": True}
    run_file.write(run_file.RunRecord(name="test", data_directory=directory, ray_address=head, **launcher))


def test_without_a_cluster_commands_say_how_to_start_one(dead):
    for command in NEEDING_A_GATEWAY:
        assert "`etcray up` starts one" in client_error(command, dead)[-1]
    for command in ("status", "logs", *NEEDING_RAY):
        assert "Start it with `etcray up" in error_of(*command.split())[-1]


@pytest.mark.slow
def test_with_the_head_down_all_commands_end_with_the_first_lines_of_status(cluster, dead):
    record_gateway(cluster)
    [gateway] = gateway_records.living()
    record_launch(dead, gateway.data_directory)
    code, text = run()
    first = text.splitlines()[:3]
    assert (code, first[0].startswith("cluster test still serves")) == (0, True)
    assert first[1].startswith(f"cause: Ray's head at {dead} does not answer")
    assert "Leave the other machines running" in first[2]
    assert ("etcray up" in text, "ray stop" in text) == (False, False)
    for command in NEEDING_RAY:
        assert error_of(*command.split())[1:] == first
    assert client_error("put a 1", dead)[1:] == [*first, f"To use it, add --endpoints={cluster.address}"]


@pytest.mark.slow
def test_a_worker_shows_its_own_logs_while_the_head_is_down(cluster):
    record_gateway(cluster)
    [gateway] = gateway_records.living()
    Path(gateway.data_directory).mkdir(parents=True, exist_ok=True)
    done = CliRunner().invoke(app, ["logs"], catch_exceptions=False)
    assert (done.exit_code, "logs of this machine only" in done.stderr) == (0, True)
    assert ("cluster test still serves" in done.stderr, "etcray up" in done.stderr) == (True, False)


def test_no_new_cluster_is_suggested_while_one_may_exist(dead):
    record_launch(dead)
    told = [error_of(*command.split()) for command in ("status", "logs", *NEEDING_RAY)]
    for lines in (*told, client_error("put a 1", dead)[1:]):
        assert lines[0] == "cluster test is in an unknown state"
        assert lines[1].startswith(f"cause: Ray's head at {dead} does not answer")
        assert "etcray up" not in "".join(lines)
    assert "no cluster is running" not in CliRunner().invoke(app, ["list"]).stdout


def test_silent_sources_are_not_waited_for(hung, monkeypatch):
    monkeypatch.setattr(sources, "SECONDS", 0.2)
    record_launch(hung)
    with pytest.raises(ClusterNotFoundError, match=f"Ray's head at {hung} does not answer"):
        run()
    with pytest.raises(ClusterNotFoundError, match=f"{hung}: no answer in time"):
        run(f"--endpoints={hung}")


@pytest.mark.slow
def test_a_gateway_asks_the_members_while_it_waits_for_a_hung_supervisor(cluster, monkeypatch):
    statuses, asked = cluster.server.dispatcher.statuses, asyncio.Event()

    async def noting(*arguments):
        asked.set()
        return await statuses(*arguments)

    async def status():
        await asked.wait()
        raise feed.SupervisorUnreachableError

    monkeypatch.setattr(feed, "ANSWER_SECONDS", 10 * WAIT_SECONDS)
    monkeypatch.setattr(cluster.server.dispatcher, "statuses", noting)
    monkeypatch.setattr(cluster.server.feed, "supervisor", SimpleNamespace(status=status))
    assert "SupervisorDown" in cluster.get("/metrics/conditions/json")[1]


@pytest.mark.slow
def test_a_slow_join_is_waited_for_although_a_gateway_misses_the_supervisor(cluster, monkeypatch):
    use_view, missed = sources._Gathering._use_view, threading.Event()

    def use_view_at_the_deadline(gathering, *answer):
        use_view(gathering, *answer)
        monkeypatch.setattr(sources, "SECONDS", 0.0)
        missed.set()

    def steps(*_):
        assert missed.wait(WAIT_SECONDS)
        time.sleep(0.1)
        yield STATUS

    monkeypatch.setattr(sources, "SECONDS", WAIT_SECONDS)
    monkeypatch.setattr(sources._Gathering, "_use_view", use_view_at_the_deadline)
    monkeypatch.setattr(sources, "SHORTCUT_SECONDS", 0.0)
    monkeypatch.setattr(through_ray, "_steps", steps)
    monkeypatch.setattr(ray_connection, "check_reachable", lambda _: None)
    record_gateway(cluster)
    assert json.loads(run("--name=test", "--json")[1])["supervised"] is True


FROZEN_RAY = """
import ctypes, os, pathlib

__version__ = "99.0.0"


def is_initialized():
    pathlib.Path(__file__).with_name("process").write_text(str(os.getpid()))
    ctypes.PyDLL(None).pause()  # holds the GIL, as Ray does while it waits for its raylet
"""


@pytest.mark.slow
def test_a_join_that_hangs_is_killed_and_calls_nothing_down(tmp_path, monkeypatch):
    (tmp_path / "ray.py").write_text(FROZEN_RAY)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(through_ray, "_needs_child", lambda: True)
    monkeypatch.setattr(ray_connection, "check_reachable", lambda _: None)
    monkeypatch.setattr(sources, "SECONDS", 1.0)
    with pytest.raises(ClusterNotFoundError, match="unknown state\ncause: Ray could not be joined") as raised:
        run("--name=test", "--address=127.0.0.1:1")
    assert ("Down" in str(raised.value), "etcray up" in str(raised.value)) == (False, False)
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "process").read_text()), 0)
