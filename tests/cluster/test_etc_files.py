"""Every readable file of this machine's /etc is stored, and read back byte for byte."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from etcray import AsyncClient, Client, Cluster
from etcray.protocol.status import ClusterStatus
from etcray.support.processes import wait_until_gone
from etcray_storage.protocol.limits import REQUEST_BYTES_MAX
from tests.cluster.leaders import (
    kill_leader,
    leader_of,
)
from tests.cluster.writers import Writers, kill, kill_all, wait_until_healed
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster

CONCURRENCY = 32


def readable_files(top: str = "/etc") -> dict[bytes, bytes]:
    """Every regular file that can be read and fits a request, by its path."""
    files = {}
    for directory, _, names in os.walk(top):
        for name in names:
            path = Path(directory, name)
            if path.is_file() and not path.is_symlink() and os.access(path, os.R_OK):
                content = path.read_bytes()
                if len(content) < REQUEST_BYTES_MAX - 4096:
                    files[os.fsencode(path)] = content
    return files


async def load(cluster: Cluster, files: dict[bytes, bytes]) -> None:
    """Put all files, many at a time; kill the leader half-way."""
    queue = list(files.items())
    half = len(queue) // 2
    killed = False

    async def worker(client: AsyncClient) -> None:
        nonlocal killed
        while queue:
            key, content = queue.pop()
            if len(queue) < half and not killed:
                killed = True
                kill_leader(cluster)
            await client.put(key, content)

    async with AsyncClient(cluster.endpoints[0]) as client:
        await asyncio.gather(*(worker(client) for _ in range(CONCURRENCY)))
    assert killed


def check(cluster: Cluster, files: dict[bytes, bytes]) -> None:
    with Client(cluster.endpoints[0]) as client:
        found = {pair.key: pair.value for pair in client.get_prefix("/etc/").kvs}
        assert found == files
        # One revision a file: nothing was applied twice when the leader was killed.
        assert client.range("/etc/", prefix=True, count_only=True).revision == 1 + len(files)


@pytest.mark.long(part="scenarios")
def test_every_file_below_etc_survives_a_leader_kill_a_restart_and_a_kill_of_everything(
    tmp_path: Path,
) -> None:
    """Stopping leaves no process behind, and the restart yields the same cluster."""
    files = readable_files()
    assert len(files) > 20
    data = str(tmp_path)
    with Cluster.launch(nodes=3, name="etc", data_dir=data, listen="127.0.0.1:0") as cluster:
        asyncio.run(load(cluster, files))
        check(cluster, files)
        wait_for(lambda: is_whole_after_a_restart(cluster.status()), "the killed leader")
        before = cluster.status()
    actors = (*before.members, *before.gateways, before.supervisor)
    assert wait_until_gone([actor.process_id for actor in actors], 5.0) == []
    with Cluster.launch(name="etc", data_dir=data, listen="127.0.0.1:0") as cluster:
        check(cluster, files)
        assert cluster.status().cluster_id == before.cluster_id
        writers, last = kill_a_follower_and_then_everything(cluster)
    with (
        Cluster.launch(name="etc", data_dir=data, listen="127.0.0.1:0") as cluster,
        cluster.client(timeout=30) as client,
    ):
        assert {pair.key: pair.value for pair in client.get_prefix("/etc/").kvs} == files
        writers.check(client)
        last.check(client)
        assert client.put("after", "all").revision == max(last.revisions) + 1
        written = client.sql("SELECT mod_revision FROM history WHERE key != 'after'::BLOB ORDER BY 1")
        revisions = [*range(2, 2 + len(files)), *sorted(writers.revisions + last.revisions)]
        assert [revision for (revision,) in written.fetchall()] == revisions


def kill_a_follower_and_then_everything(cluster: Cluster) -> tuple[Writers, Writers]:
    wait_until_healed(cluster, cluster.status())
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
    return writers, last


def is_whole_after_a_restart(status: ClusterStatus) -> bool:
    members = status.members
    return status.ready and all(m.ready for m in members) and any(m.restarts for m in members)
