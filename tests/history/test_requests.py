"""The table `requests`: who asked the gateways for what."""

from __future__ import annotations

import os
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet
import pytest

from etcray.client import Client
from etcray.gateway import request_notes
from etcray.gateway.audit import Answered
from etcray.gateway.request_notes import KEY_BYTES_MAX, RequestNotes
from etcray.health.rules import of_copy
from etcray.history.service import HistoryService
from etcray.protocol.history import RequestsNote
from etcray_storage.errors import Code, StorageFullError
from etcray_storage.history.requests import REQUESTS, RequestLog
from etcray_storage.history.rows import REQUESTS_SCHEMA
from tests.gateway.serving import ServingGateway
from tests.history.local_history import ServiceChannel, ask_sql, rows_from, serving_history
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

PUT = "/etcdserverpb.KV/Put"


def asked(first: int, count: int) -> pa.Table:
    row = ("gateway0", "ann", "10.0.0.1", PUT, b"/a", b"", 9, 20, 1_500, "OK")
    return pa.table(
        [range(first, first + count), *([value] * count for value in row)], schema=REQUESTS_SCHEMA
    )


def times(log: RequestLog) -> list[int]:
    files, rows, _ = log.snapshot()
    tables = [*(pa.parquet.read_table(path) for path in files), rows]
    return [time for table in tables for time in table["time_us"].to_pylist()]


def test_what_was_asked_is_there_after_a_crash_but_for_a_torn_end(tmp_path: Path) -> None:
    log = RequestLog(tmp_path, 1 << 30)
    log.append(asked(0, 5))
    log.append(asked(5, 5))
    tail = tmp_path / REQUESTS / "tail.arrow"
    left = tail.read_bytes()
    log.close()
    tail.write_bytes(left[:-200])
    again = RequestLog(tmp_path, 1 << 30)
    assert times(again) == list(range(5))
    again.append(asked(10, 1))
    again.close()
    third = RequestLog(tmp_path, 1 << 30)
    assert times(third) == [*range(5), 10]
    third.close()


@pytest.mark.slow
def test_the_oldest_go_when_all_are_larger_than_they_may_be(tmp_path: Path) -> None:
    bytes_max = 1 << 20
    log = RequestLog(tmp_path, bytes_max)
    for first in range(0, 200_000, 1_000):
        rows = asked(first, 1_000).set_column(5, "key", [[os.urandom(30) for _ in range(1_000)]])
        log.append(rows)
    kept = times(log)
    log.close()
    assert kept == list(range(kept[0], 200_000))
    assert 5_000 < len(kept) < 100_000
    size = sum(path.stat().st_size for path in (tmp_path / REQUESTS).iterdir())
    assert bytes_max / 4 < size < 2 * bytes_max


@pytest.mark.slow
def test_a_gateway_tells_the_history_and_root_asks_in_sql(tmp_path: Path) -> None:
    troubles: list[str] = []
    notes = RequestNotes("gateway0", lambda _event, **fields: troubles.append(str(fields)))
    with (
        LocalCluster(tmp_path / "members", nodes=1) as cluster,
        serving_history(cluster, tmp_path / "history", audit_bytes=1 << 30) as service,
        ServingGateway(listener=notes.add) as gateway,
    ):
        channel = ServiceChannel(service)
        channel.is_dead = True
        gateway.call(lambda: notes.start(lambda: channel))
        with Client(gateway.address) as client:
            client.put("/jobs/1", "x" * 50)
            client.get_prefix("/jobs/")
            with pytest.raises(Exception, match="key is not provided"):
                client.put("", "x")
        gateway.run(notes.send())
        assert rows_from(service, "FROM requests") == []
        channel.is_dead = False
        sql = """SELECT gateway, address, method, key_text, range_end, code, is_refused, received_bytes > 50,
            microseconds > 0, now() - answered_at < INTERVAL 1 MINUTE FROM requests ORDER BY answered_at"""
        wait_for(lambda: len(rows_from(service, sql)) >= 3)
        found = rows_from(service, sql)
        kv = "/etcdserverpb.KV/"
        assert found[0] == ("gateway0", "127.0.0.1", PUT, "/jobs/1", b"", "OK", False, True, True, True)
        assert found[1][2:7] == (f"{kv}Range", "/jobs/", b"/jobs0", "OK", False)
        assert found[2][2:7] == (PUT, "", b"", "INVALID_ARGUMENT", True)
        refused = ask_sql(service, sql, readable=[(b"/jobs/", b"/jobs0")])
        assert (refused.error_code, "role root" in refused.error_message) == ("refused", True)
        gateway.run(notes.stop())
    assert not troubles


@pytest.mark.slow
def test_files_of_requests_can_be_asked_and_outlive_the_audit(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        with serving_history(cluster, tmp_path / "history", audit_bytes=1 << 20) as service:
            for first in range(0, 6_000, 1_000):
                note_rows(service, first, 1_000)
            assert rows_from(service, "SELECT count(*), min(key_text) FROM requests") == [(6_000, "/a")]
        assert list((tmp_path / "history" / REQUESTS).glob("*.parquet"))
        with serving_history(cluster, tmp_path / "history") as service:
            note_rows(service, 9_000, 5)
            reply = ask_sql(service, "SELECT count(*) AS n FROM requests")
            answer = pa.ipc.open_stream(reply.arrow).read_all()
            assert answer.to_pylist() == [{"n": 6_000}]
            assert b"--audit" in answer.schema.metadata[b"etcray.warning"]


def note_rows(service: HistoryService, first: int, count: int) -> None:
    one = ("ann", "10.0.0.1", PUT, b"/a", b"", 9, 20, 1_500, "OK")
    service.note_requests(RequestsNote("gateway0", [(first + number, *one) for number in range(count)]))


def test_notes_are_bounded_and_losses_are_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_notes, "NOTES_WAITING_MAX", 100)
    troubles: list[str] = []
    notes = RequestNotes("gateway0", lambda _event, **fields: troubles.append(str(fields["reason"])))
    long = Answered("a" * 5_000, "::1", "/x" * 5_000, b"k" * 5_000, b"l" * 5_000, 1, 1, 1, Code.OK)
    for _ in range(107):
        notes.add(long)
    taken: list[int] = []

    class Channel:
        async def note_requests(self, note: bytes) -> None:
            taken.append(len(note))

    with ServingGateway() as gateway:
        gateway.call(lambda: notes.start(lambda: Channel()))  # type: ignore[arg-type,return-value]
        gateway.run(notes.stop())
    assert troubles == ["7 requests are missing from the audit log (table requests)"]
    assert sum(taken) < 100 * (4 * KEY_BYTES_MAX + 200)


def test_jobs_that_a_full_disk_stops_are_conditions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise StorageFullError("no space")

    def failing() -> set[str]:
        return {one.name for one in of_copy("history", service.status())} - {"HistoryNotRecording"}

    monkeypatch.setattr("etcray.history.fetcher.FORGET_SECONDS", 0.01)
    with (
        LocalCluster(tmp_path / "members", nodes=1) as cluster,
        serving_history(cluster, tmp_path / "history", audit_bytes=1 << 20) as service,
    ):
        with monkeypatch.context() as full:
            full.setattr("etcray_storage.history.requests.RequestLog.append", fail)
            full.setattr("etcray_storage.history.store.HistoryStore.forget", fail)
            with pytest.raises(StorageFullError):
                note_rows(service, 0, 1)
            wait_for(lambda: failing() == {"AuditLogFailing", "RetentionFailing"}, "both conditions")
        note_rows(service, 0, 1)
        wait_for(lambda: not failing(), "their end")
