"""What the lifecycle makes of a member that opens slowly. Ray and the member are played by this test."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from ray.exceptions import ActorDiedError, ActorUnavailableError

from etcray.health.supervised import Observations, assess, conclude
from etcray.member.member import Member
from etcray.protocol.logged_settings import fixed_in
from etcray.protocol.member import encode
from etcray.protocol.spec import GatewaySpec, HistorySpec, Timing
from etcray.runtime import ray_runtime
from etcray.supervisor import calls, polling
from etcray.supervisor import lifecycle as lifecycle_module
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.records import GatewayRecord, HistoryRecord, MemberRecord
from etcray.supervisor.report import make_report
from etcray.supervisor.runtime import RayRuntime
from etcray.supervisor.supervision import Phase
from etcray_storage.errors import (
    DataDirectoryError,
    OperatingError,
    QuarantinedError,
    StorageBusyError,
)
from etcray_storage.protocol.types import Membership
from etcray_storage.support.progress import Progress
from tests.member.local_cluster import make_spec
from tests.waiting import wait_for


class Method:
    """A method of an actor's handle."""

    def __init__(self, answer: Callable[..., Future[Any]]) -> None:
        self._answer = answer

    def remote(self, *arguments: Any) -> Method:
        self._future = self._answer(*arguments)
        return self

    def future(self) -> Future[Any]:
        return self._future


class SlowActor:
    """A member's actor. `opens` are the calls to open it; the test answers them."""

    def __init__(self, status: bytes, settings: bytes) -> None:
        self.opens: list[Future[bytes]] = []
        self.status_bytes = status
        self.open = Method(self._open)
        self.status = Method(lambda: done(self.status_bytes))
        self.set_streams = self.fence = Method(lambda _: done(None))
        self.__dict__["__ray_call__"] = Method(lambda *_: done((os.getpid(), "here", "1.0", settings)))

    def _open(self) -> Future[bytes]:
        self.opens.append(Future())
        return self.opens[-1]


def done(answer: Any) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_result(answer)
    return future


class Played:
    """One member in a lifecycle's care."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.spec = make_spec(directory, 1, Timing())
        self.closed = Member(self.spec, "m1").status()
        self.created: list[SlowActor] = []
        self.ended: list[Any] = []
        monkeypatch.setattr(ray_runtime, "own_node", lambda: "here")
        monkeypatch.setattr(ray_runtime, "create_actor", self._create)
        monkeypatch.setattr(ray_runtime, "end_actor", self.ended.append)
        monkeypatch.setattr(polling, "STATUS_INTERVAL_SECONDS", 0.0)
        monkeypatch.setattr(lifecycle_module, "LOOP_INTERVAL_SECONDS", 0.01)
        self.member = MemberRecord("c", self.spec.members[0], 0)
        runtime = RayRuntime(dict.fromkeys((MemberRecord, HistoryRecord), lambda: SlowActor))
        self.lifecycle = Lifecycle(runtime, [self.member], lambda: self.spec)

    def _create(self, *_: Any, **__: Any) -> SlowActor:
        self.created.append(SlowActor(encode(self.closed), encode(fixed_in(self.spec))))
        return self.created[-1]

    def until(self, is_true: Callable[[], object], what: str) -> None:
        def turn() -> bool | None:
            self.lifecycle.turn()
            self.lifecycle.wait()
            return bool(is_true()) or None

        wait_for(turn, what)

    @property
    def phase(self) -> Phase:
        return self.lifecycle.records["m1"].state.phase

    def told(self) -> str:
        (member,) = make_report(self.lifecycle, self.spec, "", "", {}).members
        return f"{member.phase}: {member.explanation}"


@pytest.fixture
def played(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Played:
    return Played(tmp_path, monkeypatch)


def test_a_member_that_opens_slowly_is_asked_how_far_it_is_and_left_alone(played: Played) -> None:
    played.until(lambda: played.created, "an actor")
    (actor,) = played.created
    for share in (10, 90):
        opening = Progress(doing=f"loads keys, {share} %", step=3, done=share, worked_seconds=1)
        actor.status_bytes = encode(msgspec.structs.replace(played.closed, opening=opening))
        played.until(lambda told=opening.doing: played.told() == f"opening: {told}", opening.doing)  # type: ignore[misc]
    actor.opens[0].set_result(encode(msgspec.structs.replace(played.closed, role="follower", ready=True)))
    played.until(lambda: played.phase is Phase.SERVING, "the end of it")
    assert played.told() == "serving: "
    assert (len(played.created), len(actor.opens), played.ended) == (1, 1, [])


def test_a_call_to_open_that_is_lost_is_made_again_and_ends_nobody(played: Played) -> None:
    """The member's process is there, and may be opening all the time."""
    played.until(lambda: played.created, "an actor")
    (actor,) = played.created
    actor.opens[0].set_exception(ActorUnavailableError("the connection is lost", None))
    played.until(lambda: len(actor.opens) == 2, "another call")
    assert (played.phase, played.ended) == (Phase.OPENING, [])
    actor.opens[1].set_result(encode(msgspec.structs.replace(played.closed, role="follower")))
    played.until(lambda: played.phase is Phase.SERVING, "an open member")
    assert len(played.created) == 1


def test_a_member_that_ends_while_it_opens_gets_another_process(played: Played) -> None:
    played.until(lambda: played.created, "an actor")
    played.created[0].opens[0].set_exception(ActorDiedError())
    played.until(lambda: len(played.created) == 2, "another actor")
    assert played.ended == played.created[:1]


def test_a_member_whose_files_somebody_reads_is_tried_again_until_he_is_gone(played: Played) -> None:
    played.until(lambda: played.created, "an actor")
    played.created[0].opens[0].set_exception(StorageBusyError("it is open in python3 (PID 7)"))
    played.until(lambda: len(played.created) == 2, "another attempt")
    assert played.told() == "opening: StorageBusyError: it is open in python3 (PID 7)"
    played.created[1].opens[0].set_result(encode(msgspec.structs.replace(played.closed, role="follower")))
    played.until(lambda: played.phase is Phase.SERVING, "an open member")


def test_a_call_that_failed_is_no_problem_any_more_once_it_came_through(played: Played) -> None:
    """What ended its process stays known."""

    def problem() -> str:
        (member,) = make_report(played.lifecycle, played.spec, "", "", {}).members
        return member.problem

    def call(answer: Future[Any], is_told: Callable[[], bool]) -> None:
        played.created[-1].set_streams = Method(lambda: answer)
        played.lifecycle.call(played.member, calls.SET_STREAMS)
        played.until(is_told, "its end")

    played.until(lambda: played.created, "an actor")
    played.created[0].opens[0].set_exception(ActorDiedError())
    played.until(lambda: len(played.created) == 2, "another actor")
    end = problem()
    played.created[1].opens[0].set_result(encode(msgspec.structs.replace(played.closed, role="follower")))
    played.until(lambda: played.phase is Phase.SERVING, "an open member")
    assert problem() == end != ""
    for error in (DataDirectoryError("cannot write cluster.json"), ActorUnavailableError("away", None)):
        failed: Future[Any] = Future()
        failed.set_exception(error)
        call(failed, lambda: problem() not in ("", end))
        call(done(None), lambda: problem() == "")


@pytest.mark.parametrize(
    ("error", "is_lost"),
    [(DataDirectoryError("written by a newer DuckDB"), False), (QuarantinedError("it is damaged"), True)],
)
def test_only_damage_makes_a_member_one_to_be_replaced(
    played: Played, error: OperatingError, is_lost: bool
) -> None:
    played.until(lambda: played.created, "an actor")
    played.created[0].opens[0].set_exception(error)
    played.until(lambda: played.phase is Phase.REFUSED, "a refusal")
    assert played.member.is_quarantined is is_lost


@pytest.mark.parametrize("ending", ["opens", "cannot", "takes long"])
def test_the_history_comes_up_behind_the_members_but_does_not_need_them(
    played: Played, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    monkeypatch.setattr(ray_runtime, "find_actor", lambda name: None)
    played.lifecycle.adopt(HistoryRecord("c", HistorySpec(directory="/nowhere")))
    played.until(lambda: played.created, "a member")
    for _ in range(5):
        played.lifecycle.turn()
        played.lifecycle.wait()
    (member,) = played.created
    if ending == "opens":
        member.opens[0].set_result(encode(msgspec.structs.replace(played.closed, role="follower")))
    elif ending == "cannot":
        member.opens[0].set_exception(DataDirectoryError("written by a newer DuckDB"))
    else:
        played.lifecycle._history_at = 0.0
    played.until(lambda: len(played.created) == 2, "the history")


def test_an_unanswered_status_call_is_repeated_a_few_times(played: Played, monkeypatch) -> None:
    """Only sending reveals a dropped connection."""
    monkeypatch.setattr(polling, "STATUS_REPEAT_SECONDS", 0.0)
    played.until(lambda: played.created, "an actor")
    asked: list[Future[bytes]] = []
    played.created[0].status = Method(lambda: asked.append(Future()) or asked[-1])
    played.until(lambda: len(asked) == polling.STATUS_CALLS_MAX, "further calls")
    played.lifecycle.turn()
    assert len(asked) == polling.STATUS_CALLS_MAX
    asked[0].set_exception(ActorUnavailableError("the connection is lost", None))
    played.until(lambda: len(asked) > polling.STATUS_CALLS_MAX, "a call on a new connection")


@pytest.mark.parametrize(
    ("leads_for", "silence", "is_cut_off"), [(60, 7, True), (60, 3, False), (1, 60, False)]
)
def test_a_gateway_is_cut_off_when_a_leader_that_exists_does_not_answer_it(
    played: Played, leads_for: float, silence: float, is_cut_off: bool
) -> None:
    member, lifecycle = played.member, played.lifecycle
    itself = member.spec.id
    listed = SimpleNamespace(
        id=itself, name="m1", is_learner=False, is_replica=False, peer_urls=(), client_urls=()
    )
    leading = {"role": "leader", "leader": itself, "term": 2, "membership": Membership(frozenset([itself]))}
    member.status = msgspec.structs.replace(played.closed, members=(listed,), **leading)
    member.note_leadership(lifecycle.clock() - leads_for)
    member.note_leadership(lifecycle.clock())
    gateway = GatewayRecord("c", GatewaySpec(index=1, host="127.0.0.1", port=1))
    gateway.leader_silence_seconds = silence
    lifecycle.records[gateway.name] = gateway
    gateway.state.created(0.0)
    gateway.state.opened(0.0)
    report = make_report(lifecycle, played.spec, "", "", {})
    report = conclude(report, assess(report, Observations()))
    assert (report.serving, report.ready, report.gateways[0].is_cut_off) == (True, not is_cut_off, is_cut_off)
