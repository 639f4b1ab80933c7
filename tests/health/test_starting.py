"""What is not known yet is neither an alarm nor healthy, and does not stay unknown."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from etcray.health import kinds
from etcray.health.starting import HAND_OVER_SECONDS, START_SECONDS, HandOvers, Start
from etcray.health.supervised import STALLED_SECONDS, with_delays
from etcray_storage.support.progress import Progress
from tests.health.failures import Cluster, end_all, restart_ray, restart_supervisor
from tests.simulation.control_plane.actors import Gateway, Member

pytestmark = pytest.mark.slow


class Watched(Cluster):
    """Keeps the status after each turn of the supervisor."""

    def __init__(self, monkeypatch) -> None:
        self.statuses = []
        super().__init__(monkeypatch)
        del self.statuses[self._healed :]  # the base class then skips a minute, which looks like silence

    def heal(self) -> None:
        super().heal()
        self._healed = len(self.statuses)

    def _note_answers(self) -> None:
        super()._note_answers()
        self.statuses.append(self.loop.status())

    def _step(self) -> None:
        super(Cluster, self)._step()


def alarms(*statuses):
    return {one.name for status in statuses for one in status.conditions if one.needs_person}


def test_no_start_raises_an_alarm_or_is_healthy_too_early(monkeypatch):
    cluster = Watched(monkeypatch)
    for restart in (restart_supervisor, restart_ray) * 3:
        restart(cluster)
        cluster.run(15)
        assert cluster.statuses[-1].healthy
    assert not [one.text for status in cluster.statuses for one in status.conditions if one.needs_person]
    for status in cluster.statuses:
        assert status.ready == status.serving
        assert not status.healthy or {actor.phase for actor in status.actors} == {"serving"}


@pytest.mark.parametrize(("silent", "wanted"), [(1, {"QuorumAtRisk"}), (2, {"NoQuorum"})])
def test_silence_becomes_an_alarm_after_the_limit(silent, wanted, monkeypatch):
    cluster = Watched(monkeypatch)
    cluster.statuses.clear()
    restart_supervisor(cluster, *(cluster.victim, cluster.other)[:silent])
    cluster.run(START_SECONDS - 1)
    assert not alarms(*cluster.statuses)
    cluster.run(10)
    assert not any(status.healthy for status in cluster.statuses)
    assert alarms(cluster.statuses[-1]) >= {"MemberDown", *wanted}


@pytest.mark.parametrize(
    ("kind", "wanted"), [(Member, {"NoLeader", "MemberDown"}), (Gateway, {"NoGateway", "GatewayDown"})]
)
def test_a_failure_during_a_start_is_an_alarm_at_once(kind, wanted, monkeypatch):
    cluster = Watched(monkeypatch)
    end_all(cluster, kind)
    restart_supervisor(cluster)
    cluster.run(10)
    assert alarms(cluster.statuses[-1]) >= wanted


def names_after(judge, found, status, now):
    return {one.name for one in judge.without_false_alarms(found, status, now)}


def test_a_slow_start_is_no_alarm_while_it_makes_progress(monkeypatch):
    well, start = Cluster(monkeypatch).loop.status(), Start(0)
    found = [kinds.NO_QUORUM.found(), *(kinds.MEMBER_DOWN.found("", one.name) for one in well.members)]
    for now in range(0, 600, 30):
        progress = Progress(doing="reads its tables", step=1, done=now, worked_seconds=now)
        members = tuple(replace(one, phase="opening", opening=progress) for one in well.members)
        status = replace(well, leader=0, members=members)
        assert names_after(start, found, status, now) == {"Starting", "ActorStarting"}
    assert names_after(start, found, status, now + START_SECONDS) == {"NoQuorum", "MemberDown"}


def test_a_hand_over_is_an_alarm_only_if_it_lasts(monkeypatch):
    well, judge = Cluster(monkeypatch).loop.status(), HandOvers()
    found = [kinds.NO_LEADER.found(), kinds.NO_BACKUP_YET.found()]
    emptied = replace(well, history=replace(well.history, backup_time_ms=0))
    between = replace(emptied, leader=0, history=replace(emptied.history, name="history-9"))
    assert not names_after(judge, [], well, 0)
    assert names_after(judge, found[1:], emptied, 0) == {"NoBackupYet"}
    assert names_after(judge, found, between, 1) == {"LeaderChanging"}
    assert "NoLeader" in names_after(judge, [*found, kinds.MEMBER_DOWN.found()], between, 1)
    assert names_after(judge, found, between, HAND_OVER_SECONDS) == {"NoLeader"}
    assert names_after(judge, found, between, START_SECONDS) == {"NoLeader", "NoBackupYet"}


def test_an_outdated_status_is_not_ready(monkeypatch):
    well = Cluster(monkeypatch).loop.status()
    outdated = with_delays(well, 0, STALLED_SECONDS, 0)
    assert (well.ready, outdated.ready) == (True, False)
    assert kinds.state_of(outdated.conditions) == "is in an unknown state"
