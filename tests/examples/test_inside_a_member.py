"""The page "Inside a member", on the files of a member that runs in this process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from etcray_storage.proto.rpc_pb2 import DeleteRangeRequest
from etcray_storage.protocol.commands import Batch, CommandKind
from tests.examples.blocks import example
from tests.member.local_cluster import STEADY, LocalCluster, put_batch
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def run(block, directory):
    """The rows that the block prints, without the titles."""
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    script = 'duckdb() { command duckdb -csv -noheader "$@"; }\n' + block
    printed = subprocess.check_output(["bash", "-ec", script], cwd=directory, env=environment, text=True)
    return [line.split(",") for line in printed.splitlines()]


def test_the_queries_show_what_the_member_has_written(tmp_path):
    with LocalCluster(tmp_path / "cluster", nodes=1, timing=STEADY) as cluster:
        member = cluster.leader()
        storage = member._opened.storage
        cluster.open_session(0xABC)
        cluster.propose(put_batch(0xABC, 1, {b"a": b"1", b"b": b"2", b"c": b"3"}))
        storage.log.journal_seconds = 0
        wait_for(lambda: list(storage.log.directory.glob("log-*.duckdb")) or None, "a segment")
        storage.log.journal_seconds = 3600
        cluster.put(0xABC, 2, b"a", b"4")
        deletion = DeleteRangeRequest(key=b"b").SerializeToString()
        cluster.propose(Batch(0xABC, 3, 0, bytes([CommandKind.DELETE_RANGE]), [deletion]))
        storage.flush()
        status = member.status()
        (tmp_path / "etcray-data/default").mkdir(parents=True)
        source = Path(member.spec.data_directory)
        (tmp_path / "etcray-data/default/member2").mkdir()
        for name in ("log", "tables"):
            subprocess.run(["cp", "-r", source / name, tmp_path / "etcray-data/default/member2"], check=True)
    run(example("inside-a-member.md", "cp -r"), tmp_path)

    writes = [list(map(int, row)) for row in run(example("inside-a-member.md", "read_blob"), tmp_path)]
    last = status.last_index
    assert [row[1:2] + row[3:] for row in writes if row[3] <= row[4]] == [
        [status.term, index, index] for index in (last - 1, last)
    ]
    entries = run(example("inside-a-member.md", "FROM entries"), tmp_path)
    assert [entries[-1][column] for column in (0, 3, 4)] == [str(last - 2), "abc", "3"]
    assert run(example("inside-a-member.md", "FROM revisions"), tmp_path) == [
        ["a", "4", "5", "2"],
        ["c", "3", "4", "1"],
        [str(last), "6"],
    ]
