"""One founding member never opens. The keepers are real; Ray and the members are played."""

from __future__ import annotations

from types import SimpleNamespace

import msgspec
import pytest

from etcray.member.member import Member
from etcray.protocol.goals import Remove
from etcray.protocol.member import encode
from etcray.protocol.spec import MinimumState, NodePin, Timing, decode_spec
from etcray.runtime import ray_runtime
from etcray.supervisor.lifecycle import CallResult, Lifecycle
from etcray.supervisor.membership.controller import FOUNDERS_SECONDS, MembershipController, PendingGoal
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.records import members_of, records_of
from etcray.supervisor.spec_store import SpecStore
from etcray_storage.errors import DataDirectoryError
from etcray_storage.machine.members import ListedMember
from etcray_storage.types import Membership
from tests.member.local_cluster import make_spec

REPLACE_AFTER = 60


class Founders:
    """m1 leads, m2 follows, and m3 cannot create its directory."""

    def __init__(self, directory, monkeypatch):
        monkeypatch.setattr(ray_runtime, "own_node", lambda: "m1")
        monkeypatch.setattr(ray_runtime, "end_actor", lambda handle: None)
        spec = make_spec(directory, 3, Timing())
        pinned = [
            msgspec.structs.replace(m, pin=NodePin(hostname=m.name, address=m.name)) for m in spec.members
        ]
        self.store = SpecStore(
            msgspec.structs.replace(spec, members=tuple(pinned), replace_after_seconds=REPLACE_AFTER)
        )
        self.lifecycle = Lifecycle(
            records_of(self.store.spec), {}, lambda: self.store.spec, self._handle_result
        )
        self.now, self.calls = self.lifecycle.clock(), []
        self.lifecycle.clock = lambda: self.now
        self.lifecycle.call = lambda record, call, *_: self.calls.append(call)
        self.machines = Machines()
        names = ("NodeID", "NodeName", "NodeManagerHostname", "NodeManagerAddress")
        self.machines.living = tuple(dict.fromkeys(names, member.name) for member in pinned)
        self.membership = MembershipController(self.lifecycle, self.store, self.machines)
        self.members = members_of(self.lifecycle.records)
        for member in self.members:
            member.handle = SimpleNamespace(__ray_call__=None, propose=None)
            member.placed_on = member.name
            self.lifecycle.supervision.created(member.name, self.now)
        for member in self.members[:2]:
            self.tell(member, "open")
        self.lifecycle._handle_result(
            CallResult("m3", 1, "open", None, DataDirectoryError("read-only file system"))
        )

    def _handle_result(self, result):
        self.membership.handle_result(result)

    def tell(self, member, call):
        plain = {"is_learner": False, "is_replica": False, "peer_urls": (), "client_urls": ()}
        listed = tuple(ListedMember(id=one.spec.id, name=one.name, **plain) for one in self.members)
        status = msgspec.structs.replace(
            Member(self.store.spec, member.name).status(),
            role="leader" if member.name == "m1" else "follower",
            leader=self.members[0].spec.id,
            term=1,
            incarnation=1,
            members=listed,
            membership=Membership(frozenset(one.id for one in listed)),
        )
        generation = self.lifecycle.supervision.states[member.name].generation
        self.lifecycle._handle_result(CallResult(member.name, generation, call, encode(status), None))

    def after(self, seconds):
        self.now += seconds
        for member in self.members[:2]:
            self.tell(member, "status")
        self.membership.turn()


@pytest.fixture
def founders(tmp_path, monkeypatch):
    played = Founders(tmp_path, monkeypatch)
    played.after(0)
    played.after(FOUNDERS_SECONDS / 2)
    assert not played.store.spec.formed, "a founder that is merely slow is not reported"
    return played


def test_the_cluster_is_formed_without_it_and_warns(founders):
    founders.after(FOUNDERS_SECONDS)
    assert "one more failure would cost the quorum" in founders.membership.quorum_warning
    given = [decode_spec(member.arguments(founders.store.spec)[0]) for member in founders.members]
    assert all(spec.formed for spec in given)
    assert [member.joining for member in given[2].members] == [False, False, True]


def test_it_is_replaced_on_another_node_after_the_usual_time(founders):
    founders.after(FOUNDERS_SECONDS)
    founders.after(REPLACE_AFTER - 1)
    assert "propose" not in founders.calls
    founders.after(2)
    assert founders.membership.doing == "adding member1 to replace m3"
    assert [node.id for node in founders.membership.facts.nodes if not node.is_fit] == ["m3"]


def test_it_can_be_removed(founders):
    founders.membership.submit(PendingGoal(Remove(founders.members[2].spec.id)))
    founders.after(FOUNDERS_SECONDS)
    assert (founders.membership.doing, "propose" in founders.calls) == ("removing m3", True)


def test_once_it_opens_it_is_kept_and_may_never_be_empty_again(founders):
    founders.after(FOUNDERS_SECONDS)
    founders.lifecycle.supervision.created("m3", founders.now)
    founders.tell(founders.members[2], "open")
    founders.after(2 * REPLACE_AFTER)
    assert "propose" not in founders.calls
    assert not any(member.joining for member in founders.store.spec.members)


def test_one_that_opened_under_an_earlier_supervisor_may_not_begin_empty(founders):
    founders.members[2].minimum = MinimumState(incarnation=1)
    founders.after(FOUNDERS_SECONDS)
    assert founders.store.spec.formed
    assert not any(member.joining for member in founders.store.spec.members)
