"""From a real etcd to a real cluster, and back, while clients write."""

from __future__ import annotations

import random
import threading
from pathlib import Path

import pytest

from etcray import Cluster
from etcray_bench.etcd import EtcdCluster
from tests.storage.bbolt.etcd_files import tools
from tests.storage.bbolt.states import Endpoint, live, state_of

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("own_ray")]


def test_there_and_back(tmp_path: Path) -> None:
    """The newest of etcd's releases that is here."""
    if not tools():
        pytest.skip("no tool of etcd's for snapshots is installed")
    tool = tools()[0]
    with (
        EtcdCluster(tmp_path / "etcd", members=1, binary=tool.etcd) as etcd,
        Endpoint(etcd.endpoints[0]) as store,
    ):
        live(store, random.Random(1), 200)
        expected = state_of(store)
        store.save(tmp_path / "there.db")
    with Cluster.launch(
        name="restored", data_dir=str(tmp_path), listen="127.0.0.1:0", from_snapshot=tmp_path / "there.db"
    ) as cluster:
        assert len(cluster.status().members) == 3
        with Endpoint(cluster.endpoints[0]) as store:
            assert state_of(store) == expected
            answered = save_while_writing(store, tmp_path / "back.db")
            now = state_of(store, 4_000)
    tool.status(tmp_path / "back.db")
    tool.restore(tmp_path / "back.db", tmp_path / "again" / "member0")
    with (
        EtcdCluster(tmp_path / "again", members=1, binary=tool.etcd) as etcd,
        Endpoint(etcd.endpoints[0]) as store,
    ):
        back = state_of(store, 4_000)
    assert back.revision >= answered
    assert back.pairs == {
        revision: pairs for revision, pairs in now.pairs.items() if revision <= back.revision
    }
    assert back.leases.keys() == now.leases.keys()


def save_while_writing(store: Endpoint, path: Path) -> int:
    """Returns a revision that was answered before."""
    stop = threading.Event()

    def write() -> None:
        number = 0
        while not stop.is_set():
            number += 1
            store.put(b"load%d" % (number % 10), b"%d" % number)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        answered = state_of(store, 0).revision
        store.save(path)
    finally:
        stop.set()
        writer.join()
    return answered
