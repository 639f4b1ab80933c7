"""Whatever the store accepts reaches the history: the largest keys, and a revision that deletes all."""

from __future__ import annotations

import random
import time

import pyarrow as pa
import pytest
from pyarrow import parquet

from etcray.config.option_table import LaunchOptions
from etcray.history import fetcher
from etcray.launching.preparation.restoring import BackupMoment
from etcray.member.feeds import row_feed
from etcray.transport.link import MemberUnreachableError
from etcray_storage.history import merge, parts
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import ROWS_SCHEMA, HistoryBatch
from etcray_storage.protocol.limits import MIB
from tests.history import local_history
from tests.history.model import ask, open_store, rows_of
from tests.history.served import serving
from tests.member.local_cluster import LocalCluster
from tests.storage.backup.test_backups import back_up
from tests.storage.backup.test_restoring import restore

pytestmark = pytest.mark.slow


def rows(keys, mains, *, is_deleted):
    count = len(keys)
    same = {"value": b"", "version": int(not is_deleted), "lease": 0, "tombstone": is_deleted, "time_ms": 1}
    columns = {name: pa.repeat(value, count) for name, value in {**same, "author": ""}.items()}
    columns |= {"key": keys, "main": mains, "create_revision": mains, "sub": pa.array(range(count))}
    return pa.table(columns).select(ROWS_SCHEMA.names).cast(ROWS_SCHEMA)


@pytest.mark.parametrize(
    ("count", "key_bytes"),
    [
        pytest.param(160, MIB, marks=pytest.mark.long(part="costly")),
        pytest.param(1_000_000, 80, marks=pytest.mark.long(part="gigabytes")),
        pytest.param(
            2_200,
            MIB,
            marks=[pytest.mark.long(part="gigabytes"), pytest.mark.timeout(900)],
        ),
    ],
)
def test_one_revision_deletes_all_keys(tmp_path, monkeypatch, count, key_bytes):
    monkeypatch.setattr(merge, "NARROW_BYTES_MAX", 100 * MIB)
    store, step = open_store(tmp_path / "history"), 4 * MIB // key_bytes
    numbers = random.Random(1).sample(range(count), count)
    deleted, last = [], count // step + (count % step > 0) + 2
    for start in range(0, count, step):
        keys = pa.array([(b"%07d" % one).ljust(key_bytes, b"k") for one in numbers[start : start + step]])
        main = store.position + 1
        store.append(
            HistoryBatch(main - 1, main, rows(keys, pa.repeat(main, len(keys)), is_deleted=False), [])
        )
        deleted.append(rows(keys, pa.repeat(last, len(keys)), is_deleted=True))
    store.append(HistoryBatch(last - 1, last, pa.concat_tables(deleted), []))
    del deleted
    assert store.status().tail_rows == 0, "every query worker would hold it"
    back_up(store, tmp_path / "backups", 2)
    store.close()

    store = open_store(tmp_path / "history")
    for path in (tmp_path / "history" / "parts").iterdir():
        groups = parquet.read_metadata(path).to_dict()["row_groups"]
        assert max(group["num_rows"] for group in groups) * key_bytes <= parts.HISTORY_ROW_GROUP_BYTES
    sql = "SELECT count(*), min(octet_length(key)) FROM history GROUP BY op"
    assert rows_of(ask(store, sql, timeout_ms=600_000)) == [(count, key_bytes)] * 2
    store.append(
        HistoryBatch(last, last + 1, rows(pa.array([b"a"]), pa.array([last + 1]), is_deleted=False), [])
    )
    while store.forget(retention=Retention(revisions=0)):
        pass
    assert rows_of(ask(store, "SELECT key FROM history")) == [(b"a",)]
    store.close()
    _, told = restore(BackupMoment(str(tmp_path / "backups")), tmp_path / "restored", LaunchOptions())
    assert f"restored revision {last:,}" in told


def test_rows_that_take_longer_than_the_timeout_arrive_all_the_same(tmp_path, monkeypatch):
    call = local_history.LocalLink.call

    def slow_call(link, kind, request, seconds):
        if local_history.api.decode_history_rows_request(request).bytes_max and seconds < 0.15:
            time.sleep(seconds)
            raise MemberUnreachableError("timed out")
        return call(link, kind, request, seconds)

    monkeypatch.setattr(fetcher, "CALL_TIMEOUT_SECONDS", 0.05)
    monkeypatch.setattr(local_history.LocalLink, "call", slow_call)
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        local_history.Workload(cluster, 1).run(5)
        with local_history.following(cluster, tmp_path / "history") as (store, thread):
            assert local_history.catch_up(cluster, thread) == store.position > 1


def test_a_revision_that_exceeds_one_record_batch_reaches_the_history(tmp_path, monkeypatch):
    monkeypatch.setattr(row_feed, "ONE_BATCH_BYTES_MAX", 2 * MIB)
    with serving(tmp_path) as served:
        for number in range(12):
            served.kv.put(b"%02d" % number * (MIB // 2), b"")
        served.kv.delete("", prefix=True)
        sql = "SELECT count(DISTINCT key[:2]), min(octet_length(key)) FROM history GROUP BY op"
        assert served.kv.sql(sql).fetchall() == [(12, MIB)] * 2
