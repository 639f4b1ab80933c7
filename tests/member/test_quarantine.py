"""Damage that is found, at a start or in passing: the member never votes from that directory again."""

from __future__ import annotations

import random
from pathlib import Path

import msgspec
import pytest

from etcray.member.opened import EXIT_FATAL
from etcray.protocol.spec import Timing
from etcray.transport.link import MemberUnreachableError
from etcray_bench import failures
from etcray_storage.errors import QuarantinedError, StorageBusyError
from etcray_storage.protocol.commands import Batch, encode_batch
from tests.member.local_cluster import STEADY, LocalCluster, make_spec, put_batch
from tests.member.member_process import MemberProcess
from tests.storage.duckdb_files import cut_in_half, open_elsewhere
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

SESSION = 41


def damage(file: Path) -> bytes:
    """Flip a bit in every few kilobytes behind the file's header, so that whatever block holds the rows
    is hit, and return what the file held."""
    content = file.read_bytes()
    with file.open("r+b") as target:
        for offset in range(min(16_384, len(content) // 2), len(content), 8_192):
            target.seek(offset)
            target.write(bytes([content[offset] ^ 1]))
    return content


def the_file(directory: Path, pattern: str) -> Path:
    (file,) = directory.glob(pattern)
    return file


@pytest.mark.parametrize("part", ["log/*.journal", "tables/*.duckdb"])
def test_a_damaged_member_is_refused_for_ever_and_replaced_by_a_new_one(tmp_path: Path, part: str) -> None:
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        cluster.open_session(SESSION)
        expected = {}
        for sequence in range(1, 31):
            key = b"key%d" % sequence
            cluster.put(SESSION, sequence, key, b"value" * 1000)
            expected[key] = b"value" * 1000
        victim = next(m for m in cluster.spec.members if m.id != cluster.leader().spec.id)
        cluster.stop(victim.id)
        file = the_file(Path(victim.data_directory), part)
        content = damage(file)
        with pytest.raises(QuarantinedError, match="replace this member"):
            cluster.start(victim.id)
        file.write_bytes(content)  # as good as new, or an old backup: nobody can tell
        with pytest.raises(QuarantinedError, match="in quarantine"):
            cluster.start(victim.id)
        cluster.grow("m4")
        assert cluster.remove(victim.id) == 0
        assert cluster.wait_until_equal() == expected


@pytest.mark.parametrize("part", ["log/*.journal", "tables/*.duckdb"])
def test_a_file_that_lost_its_second_half_is_damage_whatever_notices_it(tmp_path: Path, part: str) -> None:
    """DuckDB opens such a file without a word."""
    with LocalCluster(tmp_path, nodes=1, timing=Timing(heartbeat_ms=30, election_ms=100)) as cluster:
        cluster.open_session(SESSION)
        for sequence in range(1, 31):
            cluster.put(SESSION, sequence, b"key%d" % sequence, random.Random(sequence).randbytes(40_000))
        member = cluster.spec.members[0]
        cluster.stop(member.id)
        cut_in_half(the_file(Path(member.data_directory), part))
        with pytest.raises(QuarantinedError, match="replace this member"):
            cluster.start(member.id)


def test_a_member_whose_files_somebody_reads_opens_when_he_is_gone(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=1, timing=Timing(heartbeat_ms=30, election_ms=100)) as cluster:
        cluster.open_session(SESSION)
        cluster.put(SESSION, 1, b"key", b"value")
        member = cluster.spec.members[0]
        cluster.stop(member.id)
        file = the_file(Path(member.data_directory), "tables/*.duckdb")
        with open_elsewhere(file) as process, pytest.raises(StorageBusyError, match=f"PID {process}"):
            cluster.start(member.id)
        cluster.start(member.id)
        assert cluster.get(b"key") == b"value"


def test_a_running_member_finds_damage_by_itself_and_ends(tmp_path: Path) -> None:
    spec = make_spec(tmp_path, 1, Timing(heartbeat_ms=30, election_ms=100))
    directory = tmp_path / "m1"
    with MemberProcess(spec, tmp_path, "m1") as process:
        assert process.opened() is None
        wait_for(lambda: process.status().role == "leader", "its election")
        process.propose(encode_batch(Batch(SESSION, 0, 0, b"", [])))
        for sequence in range(1, 301):
            value = random.Random(sequence).randbytes(20_000)
            process.propose(encode_batch(put_batch(SESSION, sequence, {b"key%d" % sequence: value})))
        process.call("defragment")  # so that all of it is in the tables' file, not in its WAL
        failures.expect("failed", matching="StorageCorruptError")
        damage(the_file(directory, "tables/*.duckdb"))
        assert process.process.wait(60) == EXIT_FATAL
        with pytest.raises(MemberUnreachableError):
            process.status()
    with MemberProcess(spec, tmp_path, "m1") as again:
        refused = again.opened()
        assert refused is not None
        assert refused.error == "QuarantinedError"
    assert "checksum" in (directory / "QUARANTINE").read_text()
    assert msgspec.json.decode((directory / "identity.json").read_bytes())["incarnation"] == 1
