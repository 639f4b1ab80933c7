"""Gateways and node requests follow what Ray reports. Ray and the lifecycle are simulated."""

from __future__ import annotations

from types import SimpleNamespace

import msgspec
import pytest

from etcray.protocol.gateway import GatewayCounters
from etcray.protocol.spec import ClientApi, ClusterSpec, GatewayPlan, Placement, compose_members
from etcray.runtime import autoscaler, ray_private
from etcray.runtime.autoscaler import NodeUsage
from etcray.supervisor.gateways.controller import GatewayController
from etcray.supervisor.placement import autoscaling
from etcray.supervisor.placement.autoscaling import GATEWAY_IDLE_SECONDS, Autoscaling
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.records import GatewayRecord, members_of, records_of
from etcray.supervisor.spec_store import SpecStore
from etcray.supervisor.supervision import Phase
from etcray.support.event_log import nothing

LONG = int(GATEWAY_IDLE_SECONDS) + 15


class World:
    """Also fakes the life cycle: actors serve at once. The name of a node is its ID and address."""

    node = "head"
    polls = True

    def __init__(self, monkeypatch, homes, *, scales=True, timeout=None, members_on=()):
        self.now, self.tasks, self.actors, self.requests = 0.0, set(), [], []
        self.machines = Machines(None)
        self.add("head", autoscaler.HEAD_RESOURCE)
        spec = ClusterSpec(
            name="c",
            token="t",
            cluster_id=1,
            members=compose_members("c", "t", "/data", [None] * len(homes)),
            gateways=(),
            gateway_plan=GatewayPlan(host="", port=2379, limit=64),
            placement=Placement(members_on=members_on),
            client_api=ClientApi(gateway_idle_seconds=timeout),
        )
        self.records = {one.name: one for one in records_of(spec)}
        self.move(homes)
        self._store = SpecStore(None, spec)
        self.autoscaling = Autoscaling(spec, self.machines, nothing)
        self._gateways = GatewayController(self, self._store, self.machines, nothing)
        self._busy_at = {}
        monkeypatch.setattr(autoscaling, "time", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(autoscaler, "has_autoscaler", lambda head, is_here: scales)
        monkeypatch.setattr(autoscaler, "node_usage", self._usage)
        monkeypatch.setattr(autoscaler, "live_actors", lambda: list(self.actors))
        monkeypatch.setattr(autoscaler, "NodeRequest", self._request)

    def add(self, name, *resources):
        names = dict.fromkeys(("NodeID", "NodeName", "NodeManagerHostname", "NodeManagerAddress"), name)
        self.machines.living += (names | {"Resources": dict.fromkeys(resources, 1)},)

    def move(self, homes):
        for member, home in zip(members_of(self.records), homes, strict=True):
            member.placed_on = home

    def run(self, seconds):
        """Returns the machines that have a gateway then."""
        for _ in range(seconds):
            self.now += 1
            for gateway in self.gateways.values() if self.polls else ():
                gateway.state.answered("status", self.now)
            self.autoscaling.turn(self, self._store.spec)
            self.autoscaling.poll()
            self._gateways.turn(self.autoscaling.usage)
        return set(self.gateways)

    @property
    def gateways(self):
        return {one.spec.key: one for one in self.records.values() if isinstance(one, GatewayRecord)}

    def _usage(self):
        for node in (*self.tasks, *self.gateways, *dict(self.actors)):
            self._busy_at[node] = self.now
        ids = (node["NodeID"] for node in self.machines.staying)
        return {one: NodeUsage(self.now - self._busy_at.get(one, 0), one in self.tasks) for one in ids}

    def _request(self, _cluster, count, selector):
        self.requests.append((count, selector))
        return SimpleNamespace(cancel=lambda: self.requests.remove((count, selector)))

    def adopt(self, gateway):
        self.records[gateway.name] = gateway
        gateway.state.phase = Phase.SERVING
        gateway.counters = GatewayCounters(has_clients=False)

    def dismiss(self, name, seconds):
        del self.records[name]

    def clock(self):
        return self.now


@pytest.mark.parametrize(
    ("scales", "timeout", "stays"),
    [(False, None, True), (True, None, False), (True, 0, True), (False, 5, False)],
)
def test_by_default_only_an_autoscaler_costs_a_machine_its_gateway(monkeypatch, scales, timeout, stays):
    world = World(monkeypatch, ["head"], scales=scales, timeout=timeout)
    world.add("a")
    assert world.run(1) == {"head", "a"}
    assert ("a" in world.run(LONG)) is stays


def test_a_gateway_that_is_polled_rarely_is_stopped_only_after_its_next_poll(monkeypatch):
    world = World(monkeypatch, ["head"])
    world.add("idle")
    world.add("used")
    world.run(2)
    world.polls = False
    assert world.run(LONG) == {"head", "idle", "used"}
    world.gateways["used"].counters, world.polls = GatewayCounters(has_clients=True), True
    assert world.run(1) == {"head", "used"}


def test_members_work_and_clients_each_keep_a_gateway(monkeypatch):
    world = World(monkeypatch, ["member"])
    used = {"member", "task", "actor", "connected", "polled"}
    for name in (*used, "unused", "shared"):
        world.add(name)
    world.tasks, world.actors = {"task"}, [("actor", ""), ("shared", "other/gateway/shared")]
    world.actors.append(("unused", "c/gateway/unused"))
    world.run(1)
    world.gateways["connected"].counters = GatewayCounters(has_clients=True)
    for count in range(LONG):
        world.gateways["polled"].counters = GatewayCounters(has_clients=False, requests=count // 20)
        world.run(1)
        world.actors = [one for one in world.actors if one[0] != "unused" or "unused" in world.gateways]
    assert world.run(1) == {"head", *used}

    world.tasks, world.actors = {"unused"}, [("shared", "other/gateway/shared"), ("shared", "mine")]
    assert world.run(LONG) == {"head", "member", "connected", "unused", "shared"}


def test_an_older_gateway_is_never_taken_for_unused():
    assert msgspec.convert({"connections": 1}, GatewayCounters).has_clients


def test_nodes_are_requested_when_missing_and_held_until_the_members_are_on_them(monkeypatch):
    world = World(monkeypatch, ["a", "a", "a"], members_on=("disk",))
    world.add("a", "disk")
    world.run(2)
    assert world.requests == [(3, "disk")]
    assert world.autoscaling.described == "waiting for the autoscaler: 1 of 3 nodes for members"
    world.add("b", "disk")
    world.add("c", "disk")
    world.run(2)
    assert (world.requests, world.autoscaling.described) == ([(3, "disk")], "")
    world.move(["a", "b", "c"])
    world.run(1)
    assert world.requests == []
    world.machines.ending = frozenset({"c"})
    world.run(1)
    assert world.requests == [(3, "disk")]


@pytest.mark.parametrize(
    ("scales", "members_on", "wanted"),
    [(False, (), []), (True, (), [(3, "")]), (True, ("head",), []), (True, ("head", "a=b"), [(2, "a=b")])],
)
def test_only_what_an_autoscaler_can_bring_is_requested(monkeypatch, scales, members_on, wanted):
    world = World(monkeypatch, ["head"] * 3, scales=scales, members_on=members_on)
    world.run(1)
    assert world.requests == wanted


def test_nodes_are_requested_although_their_usage_cannot_be_read(monkeypatch):
    world = World(monkeypatch, ["head"] * 3, timeout=60)
    monkeypatch.setattr(autoscaler, "node_usage", lambda: ray_private._need("ray:absent", "read it"))
    with pytest.raises(ray_private.MissingNameError):
        world.run(1)
    assert world.requests == [(3, "")]
