"""A member that opens tells how far it is, so that nobody gives it up who has the time."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray.member.member import Member
from etcray_storage.mvcc.rows import LoadedRows
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.support.progress import Job
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

SESSION = 5


def doing(member: Member) -> str:
    opening = member.status().opening
    return opening.doing if opening is not None else ""


def test_a_member_that_reads_large_tables_says_how_far_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        cluster.open_session(SESSION)
        for number in range(1, 10):
            cluster.put(SESSION, number, b"key%d" % number, b"value")
        spec = cluster.spec
    may_go_on = threading.Event()
    load = Tables.load

    def in_pieces(tables: Tables, cache_bytes: int) -> Iterator[LoadedRows]:
        (rows,) = load(tables, cache_bytes)
        yield LoadedRows(*(column[:4] for column in rows))
        assert may_go_on.wait(60)
        yield LoadedRows(*(column[4:] for column in rows))

    monkeypatch.setattr(Tables, "load", in_pieces)
    member = Member(spec, "m1")
    assert member.status().opening is None
    opening = threading.Thread(target=member.open)
    opening.start()
    try:
        wait_for(lambda: doing(member) == "loads keys, 50 %" or None, "half of the tables")
        first = member.status().opening
        assert first is not None
        assert (member.status().role, first.done) == ("closed", 5)
    finally:
        may_go_on.set()
        opening.join()
    assert wait_for(lambda: member.status().ready or None, "the rest")
    assert member.status().opening is None
    member.close()


@pytest.mark.slow
def test_work_is_seen_where_nothing_can_be_counted_and_waiting_is_none() -> None:
    jobs: list[Job] = []
    told, may_work, has_worked, may_end = (threading.Event() for _ in range(4))

    def work() -> None:
        job = Job()
        job.begin("opens its tables")
        jobs.append(job)
        told.set()
        may_work.wait()
        while job.progress.worked_seconds < 1:
            sum(range(100_000))
        has_worked.set()
        may_end.wait()

    thread = threading.Thread(target=work)
    thread.start()
    told.wait()
    before = jobs[0].progress
    assert (before.doing, before.step, before.worked_seconds) == ("opens its tables", 1, 0)
    may_work.set()
    has_worked.wait()
    assert jobs[0].progress.worked_seconds >= 1
    may_end.set()
    thread.join()
    assert jobs[0].progress.doing == "opens its tables"


def test_what_others_do_is_looked_at_when_somebody_asks() -> None:
    job, applied = Job(), [12_000]
    job.begin_counted("catches up", 50_000, "entries", lambda: applied[0])
    assert job.progress.doing == "catches up, 12,000 of 50,000 entries"
    applied[0] = 13_000
    assert job.progress.done == 13_000
