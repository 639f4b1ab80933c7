"""Members follow their directories. The life cycle and the directories are real; Ray is faked."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from etcray.member.member import Member
from etcray.protocol.logged_settings import fixed_in
from etcray.protocol.member import PeerView, encode
from etcray.protocol.spec import HistorySpec, MinimumState, NodePin, Timing, decode_spec
from etcray.runtime import ray_runtime, state_file
from etcray.supervisor import lifecycle as lifecycle_module
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.minimum_state import raised
from etcray.supervisor.placement import disks
from etcray.supervisor.placement.disks import DiskSearch
from etcray.supervisor.placement.locating import SearchingError, locate
from etcray.supervisor.records import ActorRecord, HistoryRecord, MemberRecord
from etcray.supervisor.runtime import RayRuntime
from etcray.supervisor.spec_store import SpecStore
from etcray.supervisor.supervision import Phase
from etcray_storage.errors import QuarantinedError
from etcray_storage.files.data_directory import DataDirectory
from tests.member.local_cluster import make_spec
from tests.supervisor.test_lifecycle import SlowActor, done
from tests.waiting import wait_for

OLD = NodePin(hostname="old", address="10.0.0.1")


class Ray:
    """Nodes, each of which sees the data directory in a folder of its own."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._root = root
        spec = make_spec(root / "data", 3, Timing())
        members = tuple(msgspec.structs.replace(member, pin=OLD) for member in spec.members)
        self.spec = msgspec.structs.replace(spec, members=members, formed=True)
        self.members = [MemberRecord("test", member, place) for place, member in enumerate(members)]
        for member in self.members:
            member.has_opened = True  # so none waits for the others when it moves
        self.nodes: list[dict[str, Any]] = []
        self.volumes: dict[str, str] = {}
        self.silent: dict[str, Callable[[], None] | None] = {}
        """Nodes that do not answer until the test calls this."""
        self.asked: list[str] = []
        monkeypatch.setattr(ray_runtime, "run_on", self._run_on)
        monkeypatch.setattr(ray_runtime, "living_nodes", lambda: self.nodes)
        monkeypatch.setattr(ray_runtime, "own_node", lambda: "head")
        self.runtime = RayRuntime({MemberRecord: lambda: SlowActor})

    def join(self, name: str, volume: str = "", hostname: str = "", address: str = "") -> None:
        where = {"NodeManagerHostname": hostname or name, "NodeManagerAddress": address or f"{name}.ip"}
        self.nodes.append({"NodeID": name, **where})
        self.volumes[name] = volume or name

    def leave(self, name: str) -> None:
        self.nodes = [node for node in self.nodes if node["NodeID"] != name]

    def write(self, volume: str, *, starts: int = 1, at: int = 1, number: int = 0, cluster: int = 0) -> None:
        """A member's directory, opened so often, and last written at that time."""
        member = self.spec.members[number]
        path = self._root / volume / member.name
        for _ in range(starts):
            DataDirectory.open(path, cluster or self.spec.cluster_id, member.id, "test", member.name).close()
        (path / "log").mkdir()
        (path / "log" / "journal").touch()
        os.utime(path / "log" / "journal", (at, at))

    def _run_on(
        self, node: str, function: Callable[[str], Any], directory: str, is_last: bool = False
    ) -> Any:
        self.asked.append(node)
        future: Future[Any] = Future()

        def answer() -> None:
            future.set_result(function(str(self._root / self.volumes[node] / Path(directory).name)))

        if node in self.silent:
            self.silent[node] = answer
        else:
            answer()
        return SimpleNamespace(future=lambda: future)

    def locate(self, record: ActorRecord | None = None, now: float = 0.0) -> str:
        return locate(
            record or self.members[0],
            self.members,
            self.spec,
            self.nodes,
            self.runtime.inspect_directory,
            now,
        )


@pytest.fixture
def ray(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Ray:
    return Ray(tmp_path, monkeypatch)


def test_members_and_the_history_are_found_under_new_and_swapped_hostnames(ray, tmp_path):
    ray.join("a", hostname="old", address=OLD.address)
    for number, name in enumerate("cab"):
        ray.write(name, number=number)
    for name in "bc":
        ray.join(name)
    (tmp_path / "b" / "history" / "rows").mkdir(parents=True)
    history = HistoryRecord("test", HistorySpec(directory=str(tmp_path / "data" / "history"), pin=OLD))
    assert [ray.locate(one) for one in (*ray.members, history)] == ["c", "a", "b", "b"]
    given = decode_spec(ray.members[0].arguments(ray.spec)[0])
    assert given.members[0].pin == NodePin(hostname="c", address="c.ip"), "the address that it binds"
    ray.asked.clear()
    assert (ray.locate(), ray.asked) == ("c", []), "a crashed process needs no search"


def test_a_member_waits_for_its_disk_and_nodes_are_asked_ever_more_rarely(ray):
    ray.join("a")
    ray.write("a", cluster=77)
    for now in range(5, 3_600):
        with pytest.raises(LookupError, match=r"no live Ray node has its data.*of another cluster"):
            ray.locate(now=now)
    assert ray.members[0].gone_since == 5
    assert 10 < len(ray.asked) < 25
    ray.write("b")
    ray.join("b")
    assert (ray.locate(now=3_600), ray.members[0].gone_since) == ("b", None)


@pytest.mark.parametrize(
    ("clone", "original"),
    [({"starts": 1, "at": 9}, {"starts": 2, "at": 1}), ({"at": 1}, {"at": 2})],
)
def test_the_newest_copy_is_waited_for_and_chosen(ray, clone, original):
    for name, written in (("a", clone), ("b", original)):
        ray.join(name)
        ray.write(name, **written)
    ray.silent["b"] = None
    with pytest.raises(SearchingError):
        ray.locate()
    ray.silent["b"]()
    assert ray.locate() == "b"


def test_a_node_that_never_answers_holds_up_a_search_only_so_long(ray):
    ray.write("a")
    for name in "ab":
        ray.join(name)
    ray.silent["b"] = None
    with pytest.raises(SearchingError):
        ray.locate()
    search = ray.members[0].search
    assert search.may_choose("a", 0.0), "the member's successor would take the node that has its disk"
    assert search.may_choose("a", disks.ANSWER_SECONDS), "the member has yet to be created there"
    assert not search.may_choose("b", disks.ANSWER_SECONDS)
    assert ray.locate(now=disks.ANSWER_SECONDS) == "a"


def test_a_large_ray_is_searched_in_batches(ray):
    names = [f"n{number}" for number in range(200)]
    ray.silent = dict.fromkeys(names)
    search = DiskSearch("m1", ray.runtime.inspect_directory, 0.0)
    assert not search.poll(names, 0.0).is_complete
    assert not search.poll(names, 1.0).is_complete
    assert len(ray.asked) == disks.TASKS_MAX


def test_a_copy_from_an_earlier_start_is_not_used_even_if_it_is_the_only_one(ray):
    ray.join("a")
    ray.write("a", starts=2)
    ray.members[0].minimum = MinimumState(incarnation=3)
    with pytest.raises(LookupError, match=r"the copy on a\.ip is not used: it is outdated"):
        ray.locate()


def test_a_copy_is_not_used_while_the_leader_hears_from_the_original(ray):
    ray.join("a", hostname="old")
    ray.write("a")
    closed = Member(ray.spec, "m2").status()

    def handle_result(seconds_ago: float) -> None:
        peers = (PeerView(ray.spec.members[0].id, 5, seconds_ago, False),)
        ray.members[1].status = msgspec.structs.replace(closed, peers=peers)

    handle_result(0.1)
    with pytest.raises(LookupError, match="the leader still hears from it"):
        ray.locate()
    assert ray.members[0].search.may_choose("a", 1.0), "a new leader says that of every member"
    assert not ray.members[0].search.may_choose("a", disks.RESERVED_SECONDS)
    handle_result(10.0)
    assert ray.locate() == "a"


def test_on_a_shared_file_system_members_are_spread_and_wait_for_a_new_node(ray):
    for number, name in enumerate("abc"):
        ray.join(name, volume="shared")
        ray.write("shared", number=number)
    assert [ray.locate(one) for one in ray.members] == ["a", "b", "c"]
    ray.members[0].home, ray.members[0].search = ray.members[0].pin, None
    ray.leave("a")
    with pytest.raises(LookupError):
        ray.locate()
    ray.join("d", volume="shared")
    assert ray.locate() == "d"


def test_a_machine_that_returns_before_its_volume_is_waited_for(ray, tmp_path):
    ray.join("a", hostname="old")
    member = ray.members[0]
    history = HistoryRecord("test", HistorySpec(directory=str(tmp_path / "data" / "history"), pin=OLD))
    for now in range(1, 590):
        for record in (member, history):
            with pytest.raises(LookupError, match=r"is up, but lacks .*Mount its volume"):
                ray.locate(record, now)
    assert (member.gone_since, member.is_quarantined) == (1, False)
    ray.write("a")
    soon = 590 + disks.REPEAT_SECONDS_MIN
    assert (ray.locate(member, soon), member.gone_since, ray.locate(history, soon)) == ("a", None, "a")


def test_the_volume_of_a_drained_machine_has_the_usual_time_from_its_return(ray):
    member = ray.members[0]
    member.is_drained, member.minimum = True, MinimumState(incarnation=1)
    with pytest.raises(LookupError):
        ray.locate(now=1)
    ray.join("a", hostname="old")
    for now in (1_000, 1_001):
        with pytest.raises(LookupError, match="Mount its volume"):
            ray.locate(now=now)
    assert (member.is_drained, member.gone_since) == (False, 1_000)


def test_a_drained_member_that_never_opened_is_not_waited_for(ray):
    member = ray.members[0]
    member.is_drained, member.has_opened = True, False
    with pytest.raises(LookupError):
        ray.locate(now=1)
    assert (member.is_drained, member.gone_since) == (False, 1)


def test_a_moved_member_waits_for_absent_voters_from_when_its_directory_is_found(ray):
    member = ray.members[0]
    member.has_opened = False
    with pytest.raises(LookupError, match="no live Ray node"):
        ray.locate()
    ray.join("a")
    ray.write("a")
    with pytest.raises(SearchingError):
        ray.locate(now=600)
    with pytest.raises(LookupError, match="waits up to 60 s for m2, m3"):
        ray.locate(now=659)
    assert member.gone_since is None, "it is not replaced while it waits"
    assert ray.locate(now=660) == "a"


def test_a_move_is_learned_from_the_cluster_file_of_another_member(ray, tmp_path):
    replace, new = msgspec.structs.replace, NodePin(hostname="new", address="10.0.0.2")
    moved = replace(ray.spec.members[2], pin=new, minimum=MinimumState(incarnation=2, term=3, index=9))
    ray.join("a")
    ray.write("a")
    state_file.save(tmp_path / "a" / "m1", replace(ray.spec, members=(*ray.spec.members[:2], moved)))
    ray.locate()
    assert (ray.members[2].home, ray.members[2].minimum) == (new, moved.minimum)


def test_what_never_had_a_directory_does_not_wait_for_one(ray, tmp_path):
    ray.join("a", hostname="old")
    new = MemberRecord("test", msgspec.structs.replace(ray.spec.members[0], joining=True), 0)
    history = HistoryRecord("test", HistorySpec(directory=str(tmp_path / "data" / "history"), pin=OLD))
    assert (ray.locate(new), ray.locate(history)) == ("a", "a")


def test_a_machine_that_returns_with_a_wrong_directory_is_left_to_say_so(ray):
    ray.join("a", hostname="old")
    ray.write("a", cluster=77)
    assert (ray.locate(), ray.members[0].is_at_home) == ("a", True)


def test_the_minimum_state_has_only_what_is_durable_and_committed(ray):
    mine, other = (member.id for member in ray.spec.members[:2])
    closed = Member(ray.spec, "m1").status()
    own = msgspec.structs.replace(closed, incarnation=2, term=3, applied_index=7, last_index=20)
    known = raised(MinimumState(), mine, own, is_synced=True)
    assert known == MinimumState(incarnation=2, term=3, index=7)
    peers = (PeerView(mine, 15, 0.0, False),)
    leader = msgspec.structs.replace(own, member=other, incarnation=9, term=4, commit_index=12, peers=peers)
    assert raised(known, mine, leader, is_synced=True) == MinimumState(incarnation=2, term=4, index=12)
    assert raised(known, mine, leader, is_synced=False) == MinimumState(incarnation=2, term=4, index=7)


def test_the_keeper_passes_over_a_refused_clone_and_stores_where_the_original_opened(ray, monkeypatch):
    closed = Member(ray.spec, "m1").status()
    created: list[tuple[str, SlowActor]] = []

    def create(*_: Any, node: str, **__: Any) -> SlowActor:
        settings = encode(fixed_in(ray.spec))
        actor = SlowActor(encode(closed), settings)
        actor.__dict__["__ray_call__"]._answer = lambda *_: done((7, node, "1.0", settings))
        actor.status._answer = lambda *_: Future()
        created.append((node, actor))
        return actor

    monkeypatch.setattr(ray_runtime, "create_actor", create)
    monkeypatch.setattr(ray_runtime, "end_actor", lambda handle: None)
    for pause in ("LOOP_INTERVAL_SECONDS", "NODE_PAUSE_SECONDS"):
        monkeypatch.setattr(lifecycle_module, pause, 0.01)
    member = ray.members[0]
    lifecycle = Lifecycle(ray.runtime, [member], lambda: ray.spec)
    state = member.state

    def until(is_true: Callable[[], object], what: str) -> None:
        wait_for(lambda: lifecycle.turn() or lifecycle.wait() or is_true() or None, what)

    ray.join("clone")
    ray.write("clone", at=9)
    until(lambda: created, "an actor")
    created[0][1].opens[0].set_exception(QuarantinedError("it is outdated"))
    until(lambda: "the copy on clone.ip is not used: it is outdated" in state.problem, "the reason")
    assert (member.is_quarantined, member.gone_since is None, len(created)) == (False, False, 1)

    ray.write("original")
    ray.join("original")
    until(lambda: len(created) == 2, "another actor")
    assert created[1][0] == "original"
    opened = msgspec.structs.replace(closed, role="follower", incarnation=2, term=4, applied_index=30)
    created[1][1].opens[0].set_result(encode(opened))
    until(lambda: state.phase is Phase.SERVING, "an open member")
    directory = Path(member.directory).parent
    directory.mkdir()
    state_file.save(directory, ray.spec)
    member.is_drained = True
    SpecStore(ray.runtime, ray.spec).record([member])
    stored = state_file.load(directory, "test").members[0]
    assert (stored.pin.hostname, stored.minimum) == (
        "original",
        MinimumState(incarnation=2, term=4, index=30),
    )
    assert MemberRecord("test", stored, 0).is_drained, "a new supervisor waits for it, too"


@pytest.mark.parametrize(("owner", "stays"), [(0, False), (None, False), (1, True)])
def test_a_removed_members_directory_is_set_aside_unless_it_has_another_owner(
    ray: Ray, owner: int | None, stays: bool
) -> None:
    removed = ray.spec.members[0]
    path = Path(removed.data_directory)
    DataDirectory.open(path, ray.spec.cluster_id, ray.spec.members[owner or 0].id, "test", "m1").close()
    if owner is None:
        (path / "identity.json").write_text("damaged")
    ray.runtime.set_aside("head", removed).result()
    assert [one.name for one in path.parent.iterdir()] == ["m1" if stays else "m1.removed-1"]


def test_a_copy_is_locked_only_while_its_member_has_it_open(ray, tmp_path):
    member = ray.spec.members[0]
    ray.join("a")
    search = DiskSearch(member.name, ray.runtime.inspect_directory, 0.0)
    opened = DataDirectory.open(tmp_path / "a" / member.name, 1, member.id, "test", member.name)
    assert all(search.poll(["a"], now).copies["a"].is_locked for now in range(100))
    opened.close()
    assert not search.poll(["a"], 100 + disks.REPEAT_SECONDS_MIN).copies["a"].is_locked
