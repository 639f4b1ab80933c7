"""`raft_log()`: real members, the history service and its sandbox, in one process."""

from __future__ import annotations

import time
from collections.abc import Iterator
from types import SimpleNamespace

import msgspec
import pytest

from etcray.history import member_logs
from etcray.history.member_logs import LogFetch
from etcray.member.opened import OpenMember
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.log import table
from etcray_storage.log.columns import entry_row
from etcray_storage.protocol.types import Index
from etcray_storage.query.messages import LogRange
from tests.history.local_history import ask_sql, rows_from, serving_history
from tests.member.local_cluster import STEADY, LocalCluster, put_batch
from tests.storage.log_workload import all_entries, fill, record, small
from tests.waiting import wait_for

SESSION = 0xABC


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    """A follower whose log has two terms, in a segment and a journal."""
    directory = tmp_path_factory.mktemp("raft-log")
    with (
        LocalCluster(directory, timing=STEADY) as cluster,
        serving_history(cluster, directory / "history") as service,
    ):
        cluster.open_session(SESSION)
        cluster.propose(put_batch(SESSION, 1, {b"a": b"1", b"b": b"2", b"c": b"needle"}))
        cluster.change_leader()
        member = next(one for one in cluster.board.members.values() if one is not cluster.leader())
        log = member._opened.storage.log
        log.journal_seconds = 0
        wait_for(lambda: list(log.directory.glob("*.duckdb")) or None, "a segment")
        log.journal_seconds = 3600
        cluster.put(SESSION, 2, b"d", b"4")
        yield SimpleNamespace(cluster=cluster, service=service, member=member, name=member.spec.name, log=log)


@pytest.mark.slow
def test_log_is_shown_up_to_the_newest_entry(served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "PIECE_ENTRIES", 2)
    monkeypatch.setattr(member_logs, "CATCH_UP_SECONDS", 30)
    served.cluster.put(SESSION, 3, b"e", b"5")
    sql = "SELECT commands FROM raft_log(?) WHERE origin = 'abc' ORDER BY index"
    assert rows_from(served.service, sql, parameters=[served.name]) == [(0,), (3,), (1,), (1,)]
    last = served.log.last_index
    sql = "SELECT * REPLACE (epoch_ms(time) AS time) FROM raft_log($name, last_index := $last) ORDER BY index"
    rows = rows_from(served.service, sql, parameters={"name": served.name, "last": last})
    assert rows == [entry_row(entry) for entry in all_entries(served.log)[:last]]
    sql = f"SELECT term, count(*), avg(commands) FROM raft_log('{served.name}') GROUP BY term"
    assert len(rows_from(served.service, sql)) >= 2
    both = f"raft_log('{served.name}', 2, 3) JOIN raft_log('m1') USING (index, payload)"
    sql = f"SELECT index FROM {both} ORDER BY index"
    assert rows_from(served.service, sql) == [(2,), (3,)]


@pytest.mark.slow
def test_payloads_are_fetched_only_if_read_and_are_bounded(served, monkeypatch: pytest.MonkeyPatch) -> None:
    served.cluster.put(SESSION, 4, b"large", bytes(100_000))
    monkeypatch.setattr(member_logs, "LOG_QUERY_BYTES_MAX", 50_000)
    monkeypatch.setattr(member_logs, "CATCH_UP_SECONDS", 30)
    assert rows_from(served.service, f"SELECT max(size) > 100000 FROM raft_log('{served.name}')") == [(True,)]
    reply = ask_sql(served.service, f"FROM raft_log('{served.name}')")
    assert (reply.error_code, "leave out the column payload" in reply.error_message) == (
        "too_many_rows",
        True,
    )


@pytest.mark.slow
@pytest.mark.parametrize("sight", [{"readable": [(b"\0", b"")]}, {"is_as_last_heard": True}])
def test_only_root_may_read_a_log(served, sight: dict) -> None:
    """Not even a user who may read every key: payloads hold password hashes."""
    wait_for(lambda: served.service._opened.fetcher.open_through or None, "a member's word")
    reply = ask_sql(served.service, "SELECT count(*) FROM raft_log('m1')", **sight)
    assert (reply.error_code, "role root" in reply.error_message) == ("refused", True)
    assert not [row for row in rows_from(served.service, "SHOW TABLES", **sight) if "raft_log" in row[0]]


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        ("'nobody'", "invalid", "the members are m1, m2, m3"),
        ("", "refused", "a literal or a parameter"),
        ("'m' || '1'", "refused", "a literal or a parameter"),
        ("?", "refused", "a literal or a parameter"),
        ("'m1', 'x'", "refused", "a literal or a parameter"),
        ("'m1', 1, 2, 3", "refused", "a literal or a parameter"),
        ("'m1', other := 1", "refused", "a literal or a parameter"),
    ],
)
def test_bad_arguments_are_explained(served, arguments: str, code: str, text: str) -> None:
    reply = ask_sql(served.service, f"FROM raft_log({arguments})")
    assert (reply.error_code, text in reply.error_message) == (code, True), reply.error_message


def test_columns_are_described_without_a_member(served) -> None:
    described = rows_from(served.service, "DESCRIBE FROM raft_log(NULL, NULL, NULL)")
    assert " ".join(row[0] for row in described) == "index term time kind origin commands size payload"


def test_an_unreachable_member_is_named(served, monkeypatch: pytest.MonkeyPatch) -> None:
    sql = f"SELECT count(*) FROM raft_log('{served.name}')"
    calls = served.member._server._service.calls

    def is_down(_request: bytes) -> bytes:
        raise MemberUnreachableError("it is down")

    monkeypatch.setitem(calls, Kind.LOG_ENTRIES, is_down)
    reply = ask_sql(served.service, sql)
    assert (reply.error_code, f"the log of {served.name}" in reply.error_message) == ("unavailable", True)


@pytest.mark.parametrize("change", ["compact", "replace", "shorten", "lag"])
def test_pieces_are_of_one_state_of_the_log(tmp_path, monkeypatch: pytest.MonkeyPatch, change: str) -> None:
    monkeypatch.setattr(member_logs, "CATCH_UP_SECONDS", 0)
    log = small(tmp_path / "log")
    fill(log, 8)
    changes = {
        "compact": lambda: log.compact(Index(5)),
        "replace": lambda: log.append(record(2, count=7, term=2)),
        "shorten": lambda: log.append(record(2, term=2)),
    }

    def call(_member: int, _kind: Kind, request: bytes, _seconds: float) -> bytes:
        member = SimpleNamespace(storage=SimpleNamespace(log=log), outcomes=SimpleNamespace(revision=5))
        reply = msgspec.msgpack.encode(OpenMember.log_entries(member, request))
        changes.pop(change, lambda: None)()
        return reply

    revision = 6 if change == "lag" else 5
    fetch = LogFetch(SimpleNamespace(call=call), {"m": 1}, revision, time.monotonic() + 30, lambda: False)
    rows = fetch._fetch([LogRange("m", 0, 100)], False).rows.select(["index", "term"]).to_pylist()
    assert rows == [{"index": entry.index, "term": entry.term} for entry in all_entries(log)]
    log.close()
