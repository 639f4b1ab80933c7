"""Keys with deadlines in snapshots and backups: etcray restores the deadlines, and etcd gets leases."""

from __future__ import annotations

import time
from contextlib import closing
from pathlib import Path

import pytest

from etcray.client import Client
from etcray_bench.etcd import EtcdCluster
from etcray_storage.backup import Point
from etcray_storage.backup.choosing import find
from etcray_storage.backup.restoring import restore_backup
from etcray_storage.bbolt.restore import restore
from etcray_storage.bbolt.save import write_database
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.limits import LEASE_TTL_SECONDS_MAX
from tests.history.model import Model, open_store
from tests.storage.backup.test_backups import back_up
from tests.storage.bbolt.etcd_files import Tool, each_tool
from tests.storage.bbolt.states import State, Stored, state_of
from tests.storage.bbolt.test_restore import MEMBERS
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

NOW_MS = int(time.time() * 1000)
AHEAD, PASSED, REPLACED = (deadlines.at(NOW_MS + ms) for ms in (10**8, -1, 10**9))


def state_in(tables: Path) -> State:
    with Stored(tables, MEMBERS[:1]) as stored:
        return state_of(stored, 0)


def fields(state: State) -> dict[bytes, int]:
    return {pair[0]: pair[-1] for pair in state.pairs[state.revision]}


def from_backup(directory: Path, *, is_copy: bool) -> Path:
    model = Model()
    model.change({b"a": b"old"}, lease=REPLACED)
    model.change({b"a": b"1", b"b": b"1"}, lease=AHEAD)
    model.change({b"c": b"1"}, lease=PASSED)
    model.change({b"d": b"1"}, lease=9)
    for name in ("history", "tables"):
        (directory / name).mkdir()
    with closing(open_store(directory / "history")) as store:
        store.append(model.batch(1, model.revision))
        back_up(store, directory / "backup", model.time_ms)
    found = find(directory / "backup", Point(), str)
    assert restore_backup(found, directory / "tables", MEMBERS, NOW_MS, is_copy=is_copy) == (1, 0)
    return directory / "tables"


def snapshot_of(tables: Path) -> Path:
    with Stored(tables, MEMBERS[:1]) as stored:
        exported = stored.tables.export_snapshot(tables.with_name("exported"))
    write_database(exported, MEMBERS[:1])
    return exported.with_name("db")


@pytest.mark.parametrize("is_copy", [False, True])
def test_a_backup_and_then_a_snapshot_keep_the_deadlines(tmp_path: Path, is_copy: bool) -> None:
    tables = from_backup(tmp_path, is_copy=is_copy)
    first = state_in(tables)
    assert fields(first) == {b"a": AHEAD, b"b": AHEAD, b"c": PASSED, b"d": 9}
    held = dict.fromkeys((AHEAD, PASSED) if is_copy else (), LEASE_TTL_SECONDS_MAX)
    assert {lease: ttl for lease, (ttl, _) in first.leases.items()} == {9: 30, **held}
    snapshot = snapshot_of(tables)
    for bump, leases in ((None, {9}), (0, {9, AHEAD, PASSED})):
        again = tmp_path / f"bump-{bump}"
        again.mkdir()
        restore(snapshot, again, MEMBERS, NOW_MS, bump_revision=bump)
        state = state_in(again)
        assert (fields(state), state.leases.keys()) == (fields(first), leases)


@each_tool()
def test_etcd_expires_the_keys_of_a_snapshot(tmp_path: Path, tool: Tool) -> None:
    snapshot = snapshot_of(from_backup(tmp_path, is_copy=False))
    tool.restore(snapshot, tmp_path / "etcd" / "member0", "--skip-hash-check")
    with (
        EtcdCluster(tmp_path / "etcd", members=1, binary=tool.etcd) as etcd,
        Client(etcd.endpoints[0], timeout=30) as kv,
    ):
        wait_for(lambda: kv.get("c") is None)
        assert set(kv.leases()) == {9, AHEAD}
        left = kv.find_lease(AHEAD).time_to_live(keys=True)
        assert sorted(left.keys) == [b"a", b"b"]
        assert abs(left.ttl - (deadlines.time_ms_of(AHEAD) / 1000 - time.time())) < 300
