"""Erased values leave the members' files by themselves, and the status shows them until then."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

import msgspec
import pytest

from etcray.health import rules
from etcray.member.maintenance import flusher, purge
from etcray.protocol import member as api
from etcray.protocol.spec import HistorySpec
from etcray_storage.proto.rpc_pb2 import CompactionRequest
from etcray_storage.protocol import control
from etcray_storage.protocol.commands import INTERNAL_SESSION, Batch, CommandKind
from tests.history.searching import files_with, secret
from tests.member.local_cluster import STEADY, LocalCluster, make_spec
from tests.suites import seeds
from tests.waiting import wait_for

OLD = secret("old")


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, long=12))
def test_an_erasure_finishes_whatever_the_order_and_whoever_restarts(tmp_path, monkeypatch, seed):
    """A redaction at revision 1 covers later values, which only a defragmentation removes."""
    monkeypatch.setattr(flusher, "MAINTENANCE_INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(flusher, "FLUSH_INTERVAL_SECONDS", 0.1)
    choose, kind = random.Random(seed), "redact" if seed % 3 == 2 else "erase"
    spec = make_spec(tmp_path, 3, STEADY)
    spec = msgspec.structs.replace(spec, history=HistorySpec(directory=str(tmp_path / "history")))
    with LocalCluster(tmp_path, spec=spec) as cluster:
        members = cluster.board.members

        def propose(command, payload):
            cluster.propose(Batch(INTERNAL_SESSION, 0, 0, bytes([command]), [payload]))
            cluster.wait_until_equal()

        def erase():
            before, revision = (4, 3) if kind == "erase" else (control.NO_LIMIT, 1)
            record = control.ErasureRecord(
                id=1, kind=kind, key=b"k", is_prefix=True, before=before, revision=revision, values=1
            )
            propose(CommandKind.CONTROL, control.encode(control.AddRemovals((record,))))

        def compact():
            if kind == "erase" and steps.index(erase) < steps.index(compact):
                assert pending() == [""], "the compaction is missing"
            propose(CommandKind.COMPACT, CompactionRequest(revision=3).SerializeToString())
            for member in members.values() if seed % 3 else ():
                member.defragment()  # it keeps the value for the history

        def restart():
            for one in choose.sample(spec.members, 2):
                cluster.stop(one.id)
                cluster.start(one.id)
            cluster.campaign(one.id)
            cluster.wait_until_equal()

        def pending():
            return sorted(one.subject for one in rules.of_erasures([m.status() for m in members.values()]))

        cluster.open_session(1)
        cluster.put(1, 1, b"k", OLD)
        cluster.put(1, 2, b"k", b"new")
        steps = choose.sample([erase, compact, restart], 3)
        for step in (*steps, restart):
            step()
        assert pending() == ["m1", "m2", "m3"]
        assert files_with(OLD, tmp_path)
        for member in members.values():
            member.history_rows(api.encode(api.HistoryRowsRequest(3, 0, 0.0)))
        wait_for(lambda: not pending() or None, lambda: f"{pending()} to finish")
        wait_for(lambda: not files_with(OLD, tmp_path) or None, lambda: str(files_with(OLD, tmp_path)))

        tables = sorted(tmp_path.rglob("mvcc-*.duckdb"))
        restart()
        assert (pending(), sorted(tmp_path.rglob("mvcc-*.duckdb"))) == ([], tables)
        assert cluster.wait_until_equal() == {b"k": b"new"}


def test_format_1_is_read_and_a_damaged_file_only_repeats_the_work(tmp_path):
    shutil.copy(Path(__file__).parents[1] / "upgrade" / "purge_format_1.json", tmp_path / purge.FILE)
    assert purge.Purge(tmp_path).progress == purge.Progress(defragmented=80, log_dropped=50)
    (tmp_path / purge.FILE).write_text("{")
    assert purge.Purge(tmp_path).progress == purge.Progress()
