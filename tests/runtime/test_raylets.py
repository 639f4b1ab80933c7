"""Probes of Ray's nodes, and what follows from them. Listening sockets stand in for raylets."""

import errno
import socket
from contextlib import ExitStack
from unittest import mock

import pytest

from etcray.launching import supervisors
from etcray.launching.nodes import awaiting_nodes
from etcray.runtime import cut_tolerance, ray_private, ray_runtime, raylets
from etcray.runtime.raylets import Contact
from etcray.transport.reachability import Reachability
from tests.waiting import wait_for


@pytest.fixture
def node():
    """Makes a node. One that runs never accepts, like a raylet that gets no CPU."""

    def make(name, *, runs):
        raylet = sockets.enter_context(socket.socket())
        raylet.bind(("127.0.0.1", 0))
        if runs:
            raylet.listen()
        return {"NodeID": name, "NodeManagerAddress": "127.0.0.1", "NodeManagerPort": raylet.getsockname()[1]}

    with ExitStack() as sockets:
        yield make


def test_a_refusal_ends_a_node_only_beside_one_that_answers(node):
    old, older, new = node("old", runs=False), node("older", runs=False), node("new", runs=True)
    assert set(raylets.probe_all([old, older], "").values()) == {Contact.SILENT}
    assert raylets.probe_all([old, new], "") == {"old": Contact.ENDED, "new": Contact.ANSWERS}


def test_of_two_nodes_with_one_port_the_earlier_has_ended(node, monkeypatch):
    monkeypatch.setattr(ray_private, "node_start_times", lambda _seconds: {"old": 1, "new": 2})
    new = node("new", runs=True)
    found = raylets.probe_all([new, new | {"NodeID": "old"}], "")
    assert found == {"old": Contact.ENDED, "new": Contact.ANSWERS}


def test_a_lack_of_file_descriptors_is_no_silence(node):
    with mock.patch.object(socket, "create_connection", side_effect=OSError(errno.EMFILE, "")):
        assert raylets.probe(node("one", runs=True), []) is Contact.ANSWERS


def test_calls_are_held_back_only_while_a_raylet_that_has_answered_is_silent(monkeypatch):
    monkeypatch.setattr(raylets, "answers", answers := mock.Mock(return_value=False))
    raylet = Reachability(("127.0.0.1", 0))

    def is_cut_after_probes(*, is_there):
        answers.return_value, enough = is_there, answers.call_count + 2
        wait_for(lambda: raylet.check() or answers.call_count >= enough)
        return raylet.is_cut()

    found = [is_cut_after_probes(is_there=one) for one in (False, True, False, True)]
    assert found == [False, False, True, False]


def test_a_start_without_data_waits_for_silent_nodes_and_warns_if_they_stay_away(node, monkeypatch):
    silent, lines = [node("one", runs=False)], []
    monkeypatch.setattr(ray_runtime, "probed_nodes", mock.Mock(side_effect=[silent, [], silent]))
    monkeypatch.setattr(awaiting_nodes, "REPORT_SECONDS", 0.0)
    awaiting_nodes.await_silent(lines.append)
    monkeypatch.setattr(raylets, "LOST_SECONDS", 0.0)
    awaiting_nodes.await_silent(lines.append)
    assert [line.split()[0] for line in lines] == ["waiting", "warning:"]


@pytest.mark.parametrize(
    ("home", "other", "seconds"),
    [
        ("head", Contact.SILENT, None),
        ("", Contact.ANSWERS, None),
        ("", Contact.ENDED, supervisors.RESTART_SECONDS),
        ("other", Contact.SILENT, 600),
        ("other", Contact.ENDED, 0),
    ],
)
def test_a_supervisor_is_replaced_only_if_an_absent_node_may_hold_it(home, other, seconds):
    assert supervisors.patience(home, {"head": Contact.ANSWERS, "other": other}, 600) == seconds


@pytest.mark.parametrize(
    ("threshold", "reconnect", "told"),
    [(5, 604800, "15 s"), (200000, 60, "60 s"), (240, 720, "10 minutes"), (200000, 604800, "7 days")],
)
def test_the_shorter_timer_limits_a_cut(threshold, reconnect, told):
    head = {"health_check_failure_threshold": str(threshold)}
    assert f"about {told};" in cut_tolerance.describe(
        head, [{"gcs_rpc_server_reconnect_timeout_s": reconnect}]
    )
