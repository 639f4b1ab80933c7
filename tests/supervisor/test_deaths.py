"""The cause of a death reaches the log, whenever the supervisor dies."""

import queue

from etcray.protocol.status import Death
from etcray.runtime import ray_deaths
from etcray.supervisor.deaths import Deaths
from etcray.support.event_log import EventLog


def test_a_death_is_in_the_log_before_it_is_stored_as_reported(tmp_path, monkeypatch):
    path, logged = tmp_path / "supervisor.log", queue.Queue()
    path.touch()
    death = Death(name="member1", node="10.0.0.1", process_id=7, time_ms=1, cause="memory")
    monkeypatch.setattr(ray_deaths, "look_up", lambda _cluster: ((), (death,)))
    monkeypatch.setattr(ray_deaths, "store", lambda _cluster, _deaths: logged.put(path.read_text()))
    log = EventLog(path, "supervisor")
    Deaths("default", log, is_restarted=True)
    assert "death_cause who=member1 reason=memory" in logged.get(timeout=60)
    log.close()
