"""When a cluster compacts by itself."""

from __future__ import annotations

from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from etcray.member.maintenance.compactor import Compactor
from etcray.member.maintenance.duties import LeaderDuties
from etcray.protocol.spec import Upkeep
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

HOUR = 3600.0


def run(upkeep: Upkeep, hours: float, revisions_an_hour: int) -> list[tuple[float, int]]:
    """Each compaction, with its time in hours. One look a minute, each obeyed at once."""
    compactor = Compactor(upkeep, 0.0)
    compacted, done = -1, []
    for minute in range(int(hours * 60) + 1):
        at = compactor.due(minute * 60.0, revisions_an_hour * minute // 60 + 1, compacted)
        if at is not None:
            compacted = at
            done.append((minute / 60, at))
    return done


def test_what_is_older_than_a_span_goes_every_hour() -> None:
    assert run(Upkeep(keep_seconds=10 * 3600), 14, 600) == [
        (10, 1),
        (11, 601),
        (12, 1201),
        (13, 1801),
        (14, 2401),
    ]


def test_a_short_span_is_compacted_once_in_it() -> None:
    done = run(Upkeep(keep_seconds=1800), 2, 600)
    assert done == [(0.5, 1), (1, 301), (1.5, 601), (2, 901)]


def test_all_but_the_newest_revisions_go_every_five_minutes() -> None:
    done = run(Upkeep(keep_revisions=100), 0.5, 600)
    minutes = [(round(hours * 60), revision) for hours, revision in done]
    assert minutes == [(10, 1), (15, 51), (20, 101), (25, 151), (30, 201)]


def test_nothing_is_compacted_unless_it_was_asked_for() -> None:
    assert run(Upkeep(quota_bytes=1), 100, 600) == []


def test_what_was_not_obeyed_is_asked_for_again_and_a_quiet_cluster_is_left_alone() -> None:
    compactor = Compactor(Upkeep(keep_seconds=60), 0.0)
    assert compactor.due(0.0, 10, -1) is None
    assert compactor.due(60.0, 20, -1) == 10
    assert compactor.due(61.0, 20, -1) == 10
    assert compactor.due(62.0, 20, 10) is None
    assert compactor.due(120.0, 20, 10) == 20
    assert compactor.due(180.0, 20, 20) is None


@pytest.mark.slow
def test_a_cluster_compacts_by_itself(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, upkeep=Upkeep(keep_seconds=1)) as cluster:
        cluster.open_session(7)
        for number in range(1, 6):
            cluster.put(7, number, b"key", b"%d" % number)
        newest = cluster.leader().status().revision
        wait_for(lambda: cluster.leader().status().compact_revision == newest or None, "a compaction")
        assert cluster.get(b"key") == b"5"
        assert cluster.leader().status().compaction_due == newest
        line = f' compacted revision={newest} reason="automatic: '
        wait_for(lambda: any(line in log.read_text() for log in tmp_path.rglob("events.log")), "its event")


def test_a_leader_does_not_compact_until_it_has_applied_the_newest_settings(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, 1, upkeep=Upkeep(keep_revisions=1)) as cluster:
        spec, commands = cluster.store_settings(cluster.spec), Mock()
        cluster.open_session(7)
        cluster.put(7, 1, b"key", b"")
        applier = cluster.leader()._require_open().applier
        clock = count(0, HOUR).__next__
        duties = LeaderDuties(spec.members[0].id, applier, commands, Mock(), spec, clock, int, int)
        duties.set_overrides(replace(spec.overrides, settings_version=spec.settings_version + 1))
        duties.poll()
        commands.propose.assert_not_called()
        cluster.store_settings(spec)
        duties.poll()
        assert commands.propose.call_args.args[0] == "compaction"
