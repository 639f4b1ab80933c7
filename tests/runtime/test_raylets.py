"""Probes of Ray's nodes, and what follows from them. Listening sockets stand in for raylets."""

import errno
import random
import socket
from contextlib import ExitStack
from unittest import mock

import pytest
from ray.exceptions import ActorUnavailableError

from etcray.launching import supervisors
from etcray.launching.nodes import awaiting_nodes
from etcray.runtime import cut_tolerance, node_verdict, ray_private, ray_runtime, raylets
from etcray.runtime.node_verdict import Contact, State, Verdict
from etcray.transport.calls import AsyncCallLink
from etcray.transport.ray import RayAddress
from etcray.transport.reachability import Reachability
from etcray_storage.protocol.types import MemberId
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


@pytest.mark.parametrize(
    ("error", "was_resolved", "contact"),
    [
        (socket.EAI_NONAME, True, Contact.SILENT),
        (socket.EAI_AGAIN, False, Contact.SILENT),
        (socket.EAI_AGAIN, True, Contact.ANSWERS),
    ],
)
def test_a_name_that_does_not_resolve(node, monkeypatch, error, was_resolved, contact):
    named, resolve = node("one", runs=True) | {"NodeManagerAddress": "one.test"}, socket.getaddrinfo

    def getaddrinfo(host, *rest):
        if host == "one.test" and has_failed:
            raise socket.gaierror(error, "")
        return resolve("127.0.0.1", *rest)

    monkeypatch.setattr(raylets, "_last_addresses", {})
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    has_failed = not was_resolved
    raylets.probe(named, [])
    has_failed = True
    assert raylets.probe(named, []) is contact


@pytest.mark.parametrize("seed", range(20))
def test_a_node_is_lost_exactly_when_it_was_missed_for_the_whole_timeout(seed):
    generator, verdict = random.Random(seed), Verdict(4)
    failed, missed, is_lost = 0, 0, False
    for now in range(1000):
        answers, counts = generator.random() < 0.05, generator.random() < 0.9
        verdict.probed(Contact.ANSWERS if answers else Contact.SILENT, now, now)
        verdict.count(now, 10, is_missed=counts)
        failed = 0 if answers else failed + 1
        missed = missed + 1 if failed > 4 and counts else 0
        is_lost = missed > 10 or (is_lost and not answers)
        states = {State.LOST: is_lost, State.MISSED: missed, State.SILENT: failed > 4, State.DOUBTED: failed}
        assert verdict.state is next((state for state, holds in states.items() if holds), State.PRESENT)


def test_calls_are_held_back_only_while_a_raylet_that_has_answered_is_silent(monkeypatch):
    monkeypatch.setattr(raylets, "answers", answers := mock.Mock(return_value=False))
    raylet = Reachability(("127.0.0.1", 0))

    def is_cut_after_probes(*, is_there):
        answers.return_value, enough = is_there, answers.call_count + 2
        wait_for(lambda: raylet.check() or answers.call_count >= enough)
        return raylet.is_cut()

    found = [is_cut_after_probes(is_there=one) for one in (False, True, False, True)]
    assert found == [False, False, True, False]


def test_a_link_on_ray_names_the_host_whose_raylet_has_fallen_silent(monkeypatch):
    monkeypatch.setattr(raylets, "answers", answers := mock.Mock(return_value=True))
    address = RayAddress(mock.Mock(), "node", ("10.0.0.3", 1))
    link = AsyncCallLink(MemberId(3), address)
    wait_for(lambda: answers.called)
    assert link.silent_host == ""

    answers.return_value = False
    wait_for(lambda: address.note_failure(ActorUnavailableError("cut", None)) or link.silent_host)
    assert link.silent_host == "10.0.0.3"
    answers.return_value = True
    wait_for(lambda: not link.silent_host)


def test_a_start_without_data_waits_for_silent_nodes_and_warns_if_they_stay_away(node, monkeypatch):
    silent, lines = [node("one", runs=False)], []
    monkeypatch.setattr(ray_runtime, "probed_nodes", mock.Mock(side_effect=[silent, [], silent]))
    monkeypatch.setattr(awaiting_nodes, "REPORT_SECONDS", 0.0)
    awaiting_nodes.await_silent(lines.append)
    monkeypatch.setattr(node_verdict, "LOST_SECONDS", 0.0)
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
    absence, contacts = supervisors.Absence(), {"head": Contact.ANSWERS, "other": other}
    assert next((now for now in range(999) if absence.observe(home, contacts, 600, now)), None) == seconds
    assert absence.is_suspected == (seconds is not None)


@pytest.mark.parametrize(
    ("threshold", "reconnect", "told"),
    [(5, 604800, "15 s"), (200000, 60, "60 s"), (240, 720, "10 minutes"), (200000, 604800, "7 days")],
)
def test_the_shorter_timer_limits_a_cut(threshold, reconnect, told):
    head = {"health_check_failure_threshold": str(threshold)}
    assert f"about {told};" in cut_tolerance.describe(
        head, [{"gcs_rpc_server_reconnect_timeout_s": reconnect}]
    )
