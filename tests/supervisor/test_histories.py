"""How the supervisor keeps the history's copies. Ray, the actors and the clock are played by this test."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from etcray.cli.cluster.screen import describe
from etcray.config.option_table import LaunchOptions
from etcray.config.options import check_options
from etcray.config.settings import changed, changes
from etcray.errors import OptionsError
from etcray.gateway import history_channel
from etcray.gateway.api.sql import SqlApi
from etcray.gateway.history_copies import HistoryCopies
from etcray.health.supervised import Observations, assess, conclude
from etcray.member.member import Member
from etcray.protocol.history import CopyStatus, HistoryStatus, QueryReply, QueryRequest, encode
from etcray.protocol.spec import HistorySpec, NodePin, Timing
from etcray.supervisor.history.controller import HistoryController
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.records import members_of, records_of
from etcray.supervisor.report import make_report
from etcray.supervisor.spec_store import SpecStore
from etcray_storage.revisions.extents import EVERYTHING, Extent, continues
from tests.member.local_cluster import make_spec

pytestmark = pytest.mark.slow

A, B, C = "history", "history-2", "history-3"


def pin(node):
    return NodePin(hostname=node, address=node)


class Played:
    """Three members; the copies that `run` answer once a second."""

    def __init__(self, directory, monkeypatch, nodes=("n1", "n2", "n3")):
        runtime = SimpleNamespace(own_node="head", now=lambda: self.now)
        for name in (
            "find_actor",
            "call",
            "wait_for",
            "kill_actor",
            "forget_process",
            "wait_for_exit",
            "save_spec",
        ):
            setattr(runtime, name, lambda *_: None)
        self.now, self.revision = 0.0, 10
        spec = make_spec(directory, 3, Timing())
        members = [msgspec.structs.replace(m, pin=pin(n)) for m, n in zip(spec.members, nodes, strict=True)]
        history = HistorySpec(directory=str(directory / A), pin=pin("n1"))
        self.store = SpecStore(
            runtime, msgspec.structs.replace(spec, members=tuple(members), history=history)
        )
        self.lifecycle = Lifecycle(runtime, records_of(self.store.spec), lambda: self.store.spec)
        self.calls, self.answers = [], {}
        self.lifecycle.call = lambda record, _discard, then: self.calls.append((record.name, then))
        self.machines = Machines(runtime)
        self.machines.living = tuple({"NodeID": node} for node in nodes)
        self.histories = HistoryController(self.lifecycle, self.store, self.machines, lambda *_, **__: None)
        self._member_status = Member(spec, "m1").status()
        for member in members_of(self.lifecycle.records):
            self._open(member)

    def _open(self, record):
        record.placed_on, record.gone_since, record.has_opened = record.pin.hostname, None, True
        record.state.created(self.now)
        record.state.opened(self.now)

    def run(self, name, **answer):
        if not self.lifecycle.records[name].is_serving:
            self._open(self.lifecycle.records[name])
        self.answers[name] = answer

    def lose(self, name):
        self.answers.pop(name, None)
        self.lifecycle.records[name].state.died("its node is gone", self.now)
        self.lifecycle.records[name].gone_since = self.now

    def configure(self, **settings):
        history = msgspec.structs.replace(self.store.spec.history, **settings)
        self.store.set_settings(msgspec.structs.replace(self.store.settings, history=history))

    def wait(self, seconds):
        for _ in range(seconds):
            self.now, self.revision = self.now + 1, self.revision + 1
            for member in members_of(self.lifecycle.records):
                member.status = msgspec.structs.replace(self._member_status, leader=1, revision=self.revision)
            for name, answer in self.answers.items():
                self._answer(name, answer)
            self.histories.turn()
            for name, then in self.calls:
                then(None)
                del self.answers[name]
            self.calls.clear()
        report = make_report(self.lifecycle, self.store.spec, "", "", self.histories.roles)
        report = msgspec.structs.replace(report, serving=True, leader=1, members=(), gateways=())
        return conclude(report, assess(report, Observations(copies=self.histories.count())))

    def _answer(self, name, answer):
        fields = {one.name: 0 for one in msgspec.structs.fields(HistoryStatus) if one.required}
        fields |= {"revision": self.revision, "problem": "", "damage": [], "copy": CopyStatus()}
        self.lifecycle.records[name].status = HistoryStatus(**fields | answer)
        self.lifecycle.records[name].state.answered("status", self.now)


def places(status):
    return [(copy.name, copy.node) for copy in status.histories]


@pytest.fixture
def played(tmp_path, monkeypatch):
    """With two complete copies."""
    played = Played(tmp_path, monkeypatch)
    assert played.wait(2).ready
    played.run(A)
    assert places(played.wait(2)) == [(A, "n1"), (B, "n2")]
    played.run(B)
    assert not played.wait(70).history_warning
    return played


def test_a_silent_copy_is_passed_over_then_replaced_and_one_is_removed_when_it_returns(played):
    del played.answers[A]
    status = played.wait(6)
    assert (status.history.name, status.ready) == (B, True)
    assert "only 1 of 2 copies" in "\n".join(describe(status, ""))
    played.lose(A)
    assert places(played.wait(50)) == [(B, "n2"), (A, "n1")]
    status = played.wait(15)
    assert places(status) == [(B, "n2"), (C, "n3")]
    assert "history on n1 was replaced" in "\n".join(describe(status, ""))
    assert [copy.name for copy in played.store.spec.history_copies] == [A, B, C]
    played.run(C)
    played.run(A, revision=5)
    assert places(played.wait(20)) == [(B, "n2"), (C, "n3")], "it returned far behind, and is not needed"
    assert [copy.name for copy in played.store.spec.history_copies] == [B, C]


def test_the_first_copy_is_active_again_once_it_has_caught_up(played):
    played.lose(A)
    assert played.wait(1).history.name == B
    played.run(A, copy=CopyStatus(building="copying"))
    assert played.wait(20).history.name == B
    played.run(A)
    assert places(played.wait(2)) == [(A, "n1"), (B, "n2")]


def test_the_status_is_not_ready_while_no_copy_can_answer(played):
    played.run(A, revision=played.revision, problem="the disk is full")
    assert played.wait(12).history.name == B
    played.lose(B)
    status = played.wait(1)
    assert (status.ready, status.is_history_down) == (False, True)
    lines = describe(status, "")
    assert "SQL and backups are down" in lines[0]
    assert [line for line in lines if "the disk is full" in line or "history-2 is down" in line] != []


def test_a_copy_is_neither_removed_nor_passed_over_while_it_alone_has_some_revisions(played):
    played.run(A, gaps=[(1, 7)])
    played.run(B, gaps=[(20, 30)])
    played.configure(replicas=1)
    assert len(played.wait(20).histories) == 2
    played.run(B)
    assert places(played.wait(5)) == [(B, "n2")]


def test_the_last_copy_leaves_a_drained_node_at_once_but_one_of_two_waits(played):
    played.machines.ending = frozenset({"n1"})
    assert places(played.wait(20)) == [(B, "n2"), (A, "n1")]
    played.machines.ending = frozenset({"n1", "n2"})
    played.wait(2)
    played.run(C)
    assert played.wait(5).history.node == "n3"


def test_a_copy_leaves_a_node_that_has_no_member(played):
    member = played.lifecycle.records["m2"]
    member.pin, member.placed_on = pin("n3"), "n3"
    played.wait(35)
    played.run(C)
    assert places(played.wait(6)) == [(A, "n1"), (C, "n3")]


def test_one_machine_keeps_one_copy(tmp_path, monkeypatch):
    played = Played(tmp_path, monkeypatch, ("n1",) * 3)
    played.run(A)
    assert places(played.wait(100)) == [(A, "n1")]
    assert played.store.spec.version == 0


def test_a_copy_that_never_opened_is_not_waited_for(tmp_path, monkeypatch):
    played = Played(tmp_path, monkeypatch)
    played.lose(A)
    status = played.wait(8)
    assert places(status)[-1] == (B, "n2")
    played.run(B)
    assert places(played.wait(2)) == [(B, "n2"), (C, "n3")]


@pytest.mark.parametrize(
    ("other", "after"),
    [
        (Extent(50), 10),
        (Extent(10), None),
        (Extent(50, ((11, 20),)), 10),
        (Extent(50, ((5, 10),)), None),
        (Extent(50, ((1, 10),)), 10),
        (Extent(50, ((1, 20),)), None),
        (Extent(50, ((1, 20),), dropped_through=20), EVERYTHING),
    ],
)
def test_a_copy_is_continued_only_from_a_state_that_both_know(other, after):
    assert continues(Extent(10), other) == after


def test_the_number_of_copies_is_checked_and_can_be_changed(played):
    spec = changed(played.store.spec, LaunchOptions(history_replicas=3))
    assert list(changes(played.store.spec, spec))[-1] == "--history-replicas is now 3; it was 2"
    for wrong in (
        {"history_replicas": 0},
        {"history_replicas": 4},
        {"history_replicas": 2, "history": False},
    ):
        with pytest.raises(OptionsError, match="--history-replicas"):
            check_options(LaunchOptions(**wrong))


def test_a_query_to_a_lost_machine_is_repeated_at_the_next_active_copy(monkeypatch):
    monkeypatch.setattr(history_channel, "PROBE_SECONDS", 0.01)

    async def run():
        asked = asyncio.Event()

        async def hang(*_):
            asked.set()
            await asyncio.Event().wait()

        async def answer(*_):
            return encode(encode(QueryReply(rows=7)))

        copies = HistoryCopies(lambda call: asyncio.sleep(0, SimpleNamespace(call=call, close=lambda: None)))
        copies.set_active(hang)
        asking = asyncio.create_task(SqlApi(None)._ask(copies, QueryRequest(query_id="q", sql="")))
        await asked.wait()
        copies.set_active(answer)
        return await asyncio.wait_for(asking, 60)

    assert asyncio.run(run()).rows == 7
