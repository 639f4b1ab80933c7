"""Deaths, internal errors and elections fail a test, unless it has declared them."""

from __future__ import annotations

import asyncio
import logging
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import nullcontext
from pathlib import Path

import pytest

from etcray import Cluster
from etcray.protocol.member import TransferRequest, encode
from etcray.support.event_log import FAILURE_LOG, LINES_MAX, EventLog, add_to_failure_log
from etcray.transport.link import MemberUnreachableError
from etcray_bench import failures
from etcray_bench.failures import UnexpectedFailureError, Watch
from etcray_storage.errors import TIMEOUT, error_by_number
from tests.member.local_cluster import STEADY, LocalCluster
from tests.waiting import wait_for

ROOT = Path(__file__).parents[2]


@pytest.fixture
def watch(monkeypatch):
    """With a file of its own, so that the failures of these tests are not the session's."""
    monkeypatch.delenv(FAILURE_LOG)
    with Watch() as own:
        yield own


def log(event, ago=0.0, **fields):
    add_to_failure_log(time.time() - ago, "actor", event, fields)


def found(watch):
    try:
        watch.check()
    except UnexpectedFailureError as error:
        return [line.split()[2] for line in str(error).splitlines()[1:]]
    return []


def test_an_expected_death_excuses_no_other_process_and_no_exception(watch):
    failures.expect("died", process=7)
    log("died", process=7)
    assert found(watch) == []
    log("failed", process=7)
    log("died", process=8)
    assert sorted(found(watch)) == ["died", "failed"]


def test_a_declaration_holds_from_its_time_to_the_end_of_its_block_or_test(watch):
    with failures.expecting("died"):
        log("died")
    log("died", ago=-1)
    log("failed", ago=1, reason="a disk")
    failures.expect("failed", matching="a disk")
    log("failed", reason="a disk")
    log("failed", reason="a defect")
    assert sorted(found(watch)) == ["died", "failed", "failed"]
    watch.check_and_reset()
    log("failed", reason="a disk again")
    assert found(watch) == ["failed"]


def test_damage_is_a_failure_and_a_taken_port_or_lock_is_not(watch):
    log("cannot_open", reason="ListenError: the port is in use")
    log("died", reason="DataDirectoryInUseError: wait")
    assert found(watch) == []
    log("cannot_open", reason="StorageCorruptError: a checksum")
    assert found(watch) == ["cannot_open"]


def test_the_rate_limit_of_the_event_log_hides_no_failure(watch, tmp_path):
    events = EventLog(tmp_path / "events.log", "member1")
    for number in range(2 * LINES_MAX):
        events.note("request_failed", number=number)
    events.note("slow_write")
    events.close()
    assert found(watch) == ["request_failed"] * 2 * LINES_MAX


def test_logged_errors_of_servers_count_and_those_of_clients_do_not(watch):
    logging.getLogger("etcray.client").error("a lease is lost")
    logging.getLogger("etcray.gateway.http").warning("a certificate is old")
    logging.getLogger("etcray.gateway.grpc.calls").critical("a handler failed")
    logging.getLogger("asyncio").error("Exception in callback")
    assert found(watch) == ["internal_error"] * 2


def test_a_future_that_nobody_awaited_counts_only_if_a_defect_failed_it(watch):
    async def abandon(error):
        asyncio.get_running_loop().create_future().set_exception(error)

    for error in (error_by_number(TIMEOUT.number), MemberUnreachableError("it has died")):
        asyncio.run(abandon(error))
    assert found(watch) == []
    asyncio.run(abandon(ZeroDivisionError()))
    assert found(watch) == ["internal_error"]


TESTS = """
import logging
from etcray_bench import failures

def test_declared():
    failures.expect("internal_error")
    logging.getLogger("etcray.gateway").error("injected")

def test_undeclared():
    logging.getLogger("etcray.gateway").error("a defect")

def test_after_it(): pass
"""


@pytest.mark.slow
def test_the_plugin_fails_only_the_test_that_did_not_declare_it(tmp_path):
    (tmp_path / "test_some.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.failures", "--rootdir", tmp_path, tmp_path]
    said = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    assert re.findall(r"^ERROR \S+::(\w+)", said, re.M) == ["test_undeclared"], said
    assert "a defect" in said


@pytest.mark.slow
@pytest.mark.parametrize("is_planned", [False, True])
def test_only_an_unplanned_election_fails_a_cluster_in_this_process(tmp_path, is_planned):
    fails = pytest.raises(AssertionError, match=r"(?s)unplanned election.*leadership transfer requested")
    with nullcontext() if is_planned else fails, LocalCluster(tmp_path, timing=STEADY) as cluster:
        if is_planned:
            cluster.expect_elections()
        leader = cluster.leader()
        follower = next(member for member in cluster.board.members if member != leader.spec.id)
        leader.transfer_leadership(encode(TransferRequest(follower)))
        assert cluster.leader() is not leader


@pytest.mark.cluster
def test_a_real_cluster_reports_what_it_has_healed(own_ray, tmp_path):
    import ray

    lines = []

    def has_logged(pattern):
        lines[:] = failures.unexpected(Path(os.environ[FAILURE_LOG]).read_text().splitlines()[before:])
        return any(re.search(pattern, line) for line in lines)

    before = len(Path(os.environ[FAILURE_LOG]).read_text().splitlines())
    options = {"data_dir": str(tmp_path), "listen": "127.0.0.1:0", "history": False}
    with failures.expecting(), Cluster.launch(nodes=1, name="healed", **options) as cluster:
        status = cluster.status()
        gateway = ray.get_actor("healed/gateway/0", namespace="etcray")
        ray.get(gateway.__ray_call__.remote(lambda _: logging.getLogger("etcray.gateway").error("planted")))
        wait_for(lambda: has_logged("gateway0 internal_error .*planted"), "the gateway's error")
        for who, actor in (("member1", status.members[0]), ("supervisor", status.supervisor)):
            os.kill(actor.process_id, signal.SIGKILL)
            wait_for(lambda: has_logged(f" died .*who={who} "), f"the death of {who}")  # noqa: B023
        assert len(lines) == 3
