"""What is not known yet is neither an alarm nor healthy, and does not stay unknown."""

from __future__ import annotations

import pytest

from etcray.health.starting import START_SECONDS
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
