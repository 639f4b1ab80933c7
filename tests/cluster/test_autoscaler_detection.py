"""Whether a Ray cluster has an autoscaler, and which nodes a launch waits for. Without Ray."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace
from unittest import mock

import pytest

from etcray.config.option_table import LaunchOptions
from etcray.errors import NotReadyError
from etcray.launching import launch
from etcray.launching.decisions import Start, Wait
from etcray.launching.inspection.inquiry import Inquiry
from etcray.launching.nodes import awaiting_nodes, environments
from etcray.launching.preparation import preparing
from etcray.runtime import autoscaler, ray_runtime
from etcray.runtime.ray_connection import RaySession


def node(name, *resources):
    names = {"NodeID": name, "NodeName": name, "NodeManagerHostname": name, "NodeManagerAddress": name}
    return names | {"Resources": dict.fromkeys(resources, 1)}


HEAD = node("head", autoscaler.HEAD_RESOURCE)


@pytest.mark.parametrize(
    ("workers", "is_of_this_ray", "wanted"),
    [
        ({"min_workers": 0, "max_workers": 5}, True, True),
        ({}, True, True),
        ({"min_workers": 3, "max_workers": 3}, True, False),
        ({"min_workers": 0, "max_workers": 5}, False, False),
        (None, True, False),
    ],
)
def test_only_a_monitor_that_may_change_the_number_of_nodes_counts(tmp_path, workers, is_of_this_ray, wanted):
    config = {"head_node_type": "head", "available_node_types": {"head": {}, "worker": workers}}
    (tmp_path / "config.yaml").write_text(json.dumps(config))
    flags = [f"--logs-dir={tmp_path}/{'own' if is_of_this_ray else 'other'}"]
    flags += ["--autoscaling-config=config.yaml"] * (workers is not None)
    command = [sys.executable, "-Sc", "print(flush=True); import sys; sys.stdin.read()", *flags]
    with subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as monitor:
        monitor.stdout.readline()
        assert autoscaler.detector()(f"{tmp_path}/own") is wanted


@pytest.mark.parametrize(("flags", "wanted"), [("--block --no-monitor ", True), ("--block ", False)])
def test_kuberay_has_one_if_it_has_replaced_the_monitor(tmp_path, monkeypatch, flags, wanted):
    monkeypatch.setenv("KUBERAY_GEN_RAY_START_CMD", f"ray start --head {flags}")
    assert autoscaler.detector()(str(tmp_path)) is wanted


def test_labels_and_resources_can_be_requested_but_not_names():
    assert autoscaler.requestable([], [HEAD]) == ""
    assert autoscaler.requestable(["head", "10.0.0.7", "disk=ssd", "disk"], [HEAD]) == "disk=ssd"
    assert autoscaler.requestable(["head", "::1"], [HEAD]) is None


@pytest.fixture
def ray(monkeypatch):
    """Workers with a disk join at the times in `joins`."""
    ray = SimpleNamespace(now=0.0, joins=[], scales=False, requests=[], told=[])

    def sleep(seconds):
        ray.now += seconds

    def request(_cluster, count, selector):
        ray.requests.append((count, selector))
        return SimpleNamespace(cancel=lambda: ray.requests.append("cancelled"))

    def nodes():
        return [HEAD, *(node(f"n{n}", "disk") for n, at in enumerate(ray.joins) if at <= ray.now)]

    monkeypatch.setattr(awaiting_nodes, "time", SimpleNamespace(monotonic=lambda: ray.now, sleep=sleep))
    monkeypatch.setattr(ray_runtime, "probed_nodes", lambda silent=None: [] if silent else nodes())
    monkeypatch.setattr(autoscaler, "has_autoscaler", lambda head: ray.scales)
    monkeypatch.setattr(autoscaler, "NodeRequest", request)
    return ray


ARRIVALS = pytest.mark.parametrize(
    ("least", "scales", "joins", "seconds"),
    [
        (None, False, [], 0),
        (None, True, [0], 0),
        (None, True, [20, 30], 40),
        (2, False, [0, 0, 0], 0),
        (2, False, [0, 30, 33], 33),
        (2, False, [0, 30], 40),
        (4, True, [0, 0, 0, 50], 50),
    ],
)


@ARRIVALS
def test_a_launch_waits_for_enough_nodes_and_briefly_for_the_others(ray, least, scales, joins, seconds):
    ray.scales, ray.joins = scales, joins
    with awaiting_nodes.awaited_nodes("c", least, 3, ["disk"], ray.told.append) as are_requested:
        assert ray.now == seconds
        assert "cancelled" not in ray.requests, "the autoscaler would remove the nodes during a slow launch"
        assert are_requested == bool(ray.requests)
    assert ray.requests == ([(max(least or 0, 3), "disk"), "cancelled"] if scales and seconds else [])
    assert bool(ray.told) == bool(seconds)


@ARRIVALS
def test_a_start_decides_after_that_wait_and_a_dry_run_only_announces_it(
    ray, least, scales, joins, seconds, tmp_path, monkeypatch
):
    def decided(*, is_dry_run):
        options = LaunchOptions(data_dir=tmp_path, address="auto", wait_for_nodes=least, members_on="disk")
        facts = launch.first_facts(options)._replace(is_dry_run=is_dry_run)
        with closing(Inquiry(facts, ray.told.append, RaySession("127.0.0.1:1", ""))) as inquiry:
            inquiry.gather()
            decision = inquiry.decide()
            assert len(ray.requests) == inquiry.has_requested_nodes, "a request lasts until the inquiry ends"
            return type(decision), ray.now

    ray.scales, ray.joins = scales, joins
    monkeypatch.setattr(ray_runtime, "find_actor", lambda _name: None)
    monkeypatch.setattr(ray_runtime, "actor_names", lambda _prefix: [])
    monkeypatch.setattr(ray_runtime, "nodes_from_here", list)
    monkeypatch.setattr(environments, "prepare", lambda *_: {})
    assert (decided(is_dry_run=True), ray.requests) == ((Wait if seconds else Start, 0), [])
    assert decided(is_dry_run=False) == (Start, seconds)
    assert ray.requests[1:] == (["cancelled"] if scales and seconds else [])


def test_nodes_that_never_come_end_the_launch_and_the_request(ray):
    ray.scales, ray.joins = True, [5]
    with (
        pytest.raises(NotReadyError, match="only 1 of 2 Ray nodes that match disk are alive after 600 s"),
        awaiting_nodes.awaited_nodes("c", None, 3, ["disk"], ray.told.append),
    ):
        pass
    assert ray.requests[-1] == "cancelled"


def test_a_launch_that_is_interrupted_while_it_keeps_nodes_ends_its_supervisor(tmp_path, monkeypatch):
    supervisor, ended = mock.Mock(), []

    def join(_facts, undo, _report):
        undo.callback(ended.append, "session")
        return RaySession("127.0.0.1:1", "")

    monkeypatch.setattr(launch, "join_ray", join)
    monkeypatch.setattr(Inquiry, "gather", lambda inquiry: setattr(inquiry, "has_requested_nodes", True))
    monkeypatch.setattr(launch, "_decide", lambda inquiry, *_: inquiry.decide())
    monkeypatch.setattr(preparing, "prepare", lambda _facts, start, session, *_: (start.spec, session, ""))
    monkeypatch.setattr(launch, "create_supervisor", lambda *_: supervisor)
    monkeypatch.setattr(ray_runtime, "wait_for", mock.Mock(side_effect=KeyboardInterrupt))
    monkeypatch.setattr(ray_runtime, "end_actor", ended.append)
    with pytest.raises(KeyboardInterrupt):
        launch.launch(LaunchOptions(name="interrupted", data_dir=tmp_path, address="auto"))
    assert ended == [supervisor, "session"]
