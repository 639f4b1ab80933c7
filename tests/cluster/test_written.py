"""With `--durability written`, watchers and the history miss nothing during membership changes, and killing
all processes loses nothing, because the page cache survives."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from etcray import Cluster
from etcray.protocol.status import as_json
from etcray.protocol.tuning import Durability
from tests.cluster.leaders import (
    kill_leader,
)
from tests.cluster.writers import Writers, kill_all
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("own_ray")]


@pytest.mark.long(part="scenarios")
def test_members_come_and_go_and_all_are_killed_and_nothing_is_missed(tmp_path: Path) -> None:
    with Cluster.launch(
        nodes=3,
        name="written",
        data_dir=str(tmp_path),
        listen="127.0.0.1:0",
        durability="written",
        tune={"appends_in_flight": 8},
    ) as cluster:
        shown = as_json(cluster.status())["tuning"]
        assert shown == msgspec.to_builtins(cluster.status().tuning)
        assert (shown["durability"], shown["appends_in_flight"]) == ("written", 8)
        client = cluster.client(timeout=30.0)
        first = client.put("before", "x").revision
        watch = client.watch(b"", from_key=True, start_revision=first + 1)
        with Writers(cluster.endpoints[0], count=3) as writers:
            writers.progress(20)
            cluster.add_member()
            writers.progress(20)
            kill_leader(cluster)
            writers.progress(20)
            wait_for(lambda: all(m.phase == "serving" for m in cluster.status().members), "its successor")
            assert len(cluster.resize(3).members) == 3
            writers.progress(20)
        writers.check(client)
        watched: list[int] = []
        while len(watched) < len(writers.revisions):
            batch = watch.next_batch(timeout=60.0)
            assert batch is not None, f"{len(watched)} events of {len(writers.revisions)}"
            watched += [event.kv.mod_revision for event in batch.events]
        assert watched == sorted(writers.revisions)
        found = client.sql("SELECT mod_revision FROM history WHERE mod_revision > ? ORDER BY 1", [first])
        assert [row[0] for row in found.fetchall()] == watched
        watch.cancel()
        client.close()
        with Writers(cluster.endpoints[0], count=4) as last:
            last.progress(200)
        kill_all(cluster)
    # The second launch does not name the durability: it is stored, also beside each member.
    (tmp_path / "written" / "cluster.json").unlink()
    with Cluster.launch(name="written", data_dir=str(tmp_path), listen="127.0.0.1:0") as cluster:
        assert cluster.status().tuning.durability is Durability.WRITTEN
        with cluster.client(timeout=30.0) as client:
            writers.check(client)
            last.check(client)
            assert client.put("after", "all").revision == max(last.revisions) + 1
