"""A real cluster loses a follower, and then all its processes."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcray import Cluster
from tests.cluster.leaders import (
    leader_of,
)
from tests.cluster.writers import Writers, kill, kill_all, wait_until_healed

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("own_ray")]


def test_a_follower_and_then_everything_is_killed_and_no_acknowledged_write_is_lost(tmp_path: Path) -> None:
    def launch() -> Cluster:
        return Cluster.launch(nodes=3, name="all", data_dir=str(tmp_path), listen="127.0.0.1:0")

    with launch() as cluster:
        with Writers(cluster.endpoints[0], count=4) as writers:
            writers.progress()
            leader = leader_of(cluster)
            follower = next(member for member in cluster.status().members if member.id != leader.id)
            kill(follower)
            writers.progress(500)
        healed = wait_until_healed(cluster, cluster.status())
        assert follower.process_id not in {member.process_id for member in healed.members}
        with Writers(cluster.endpoints[0], count=4) as last:
            last.progress(200)
        kill_all(cluster)
    with launch() as cluster, cluster.client(timeout=30) as client:
        writers.check(client)
        last.check(client)
        assert client.put("after", "all").revision == max(last.revisions) + 1
        written = client.sql("SELECT mod_revision FROM history WHERE key_text != 'after' ORDER BY 1")
        assert [revision for (revision,) in written.fetchall()] == sorted(writers.revisions + last.revisions)
