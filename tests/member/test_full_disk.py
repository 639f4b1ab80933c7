"""A disk that is really full, under a real process: a small filesystem in memory."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray.protocol import member as api
from etcray.protocol.member import Outcome
from etcray.protocol.spec import Timing
from etcray.transport.link import MemberUnreachableError
from etcray_bench import failures
from etcray_storage.errors import NO_SPACE
from etcray_storage.files.disk_space import MAINTENANCE_FREE_BYTES_MIN
from etcray_storage.proto.rpc_pb2 import NOSPACE
from etcray_storage.protocol.commands import Batch, encode_batch
from etcray_storage.protocol.limits import DISK_FREE_LOW_BYTES, MIB
from tests.member.local_cluster import make_spec, put_batch, range_request, value_of
from tests.member.member_process import MemberProcess
from tests.storage.small_disk import fill, small_disk
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

SESSION = 51


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path / "disk", 320) as mount:
        yield mount


class Client:
    """Puts until something other than success comes back, and remembers what was answered."""

    def __init__(self, process: MemberProcess) -> None:
        self.process = process
        self.answered: dict[bytes, bytes] = {}
        self._sequence = 0
        wait_for(self._leads, "a leader")
        process.propose(encode_batch(Batch(SESSION, 0, 0, b"", [])))

    def _leads(self) -> bool | None:
        return self.process.status().role == "leader" or None

    def put(self) -> int:
        """The number of the error, or 0. Raises MemberUnreachableError if the process ended."""
        self._sequence += 1
        value = random.Random(self._sequence).randbytes(200_000)
        key = b"key%d" % (self._sequence % 20)
        reply = self.process.propose(encode_batch(put_batch(SESSION, self._sequence, {key: value})))
        assert reply.answer is not None
        if reply.answer.errors == [0]:
            self.answered[key] = value
        return reply.answer.errors[0]


def get(process: MemberProcess, key: bytes) -> bytes | None:
    """Not linearizable: it also works at a member that cannot write anything any more."""
    return value_of(api.decode_read_reply(process.call("read", range_request(key, linearizable=False))))


def alarms(process: MemberProcess) -> tuple[int, ...]:
    return tuple(kind for _, kind in process.status().alarms)


def test_a_disk_that_fills_up_stops_puts_in_time_and_room_brings_them_back(disk: Path) -> None:
    spec = make_spec(disk, 1, Timing(heartbeat_ms=50, election_ms=300))
    with MemberProcess(spec, disk, "m1") as process:
        assert process.opened() is None
        client = Client(process)
        assert client.put() == 0
        fill(disk, leave=DISK_FREE_LOW_BYTES - MIB)
        wait_for(lambda: alarms(process) == (NOSPACE,) or None, "the alarm")
        assert client.put() == NO_SPACE.number
        assert {key: get(process, key) for key in client.answered} == client.answered
        (disk / "filler").unlink()
        wait_for(lambda: alarms(process) == () or None, "the end of the alarm")
        assert client.put() == 0


def test_a_member_that_cannot_be_defragmented_for_want_of_room_says_so_and_serves_on(disk: Path) -> None:
    spec = make_spec(disk, 1, Timing(heartbeat_ms=50, election_ms=300))
    with MemberProcess(spec, disk, "m1") as process:
        assert process.opened() is None
        client = Client(process)
        for _ in range(100):
            assert client.put() == 0
        # The member's background work may free a journal or a WAL after the disk was filled, a few times.
        for _ in range(10):
            fill(disk, leave=MAINTENANCE_FREE_BYTES_MIN // 2)
            refused = api.decode_defragment_reply(process.call("defragment"))
            if refused.outcome is not Outcome.ANSWERED:
                break
        assert refused.outcome is Outcome.BUSY
        assert "no space left on device" in refused.lack_of_room
        assert {key: get(process, key) for key in client.answered} == client.answered
        (disk / "filler").unlink()
        wait_for(lambda: client.put() == 0 or None, "a put that is not refused any more")
        done = api.decode_defragment_reply(process.call("defragment"))
        assert (done.outcome, done.lack_of_room) == (Outcome.ANSWERED, "")


def test_a_disk_that_is_full_at_once_loses_nothing_that_was_answered(disk: Path) -> None:
    spec = make_spec(disk, 1, Timing(heartbeat_ms=50, election_ms=300))
    with MemberProcess(spec, disk, "m1") as process:
        assert process.opened() is None
        client = Client(process)
        for _ in range(10):
            assert client.put() == 0
        wait_for(lambda: (disk / "m1" / "BALLAST").exists() or None, "the reserve")
        failures.expect("failed", matching="(?i)StorageFullError|no space left")
        fill(disk, leave=0)
        error = 0
        try:
            while error == 0:
                error = client.put()
        except MemberUnreachableError:
            error = -1
        if error != -1:
            assert error == NO_SPACE.number
            assert {key: get(process, key) for key in client.answered} == client.answered
    # The reserve is gone, and the disk is as full as before. A start may be refused now, for want of
    # room, but not for want of data; and one that is not refused reads what it knows to be committed.
    with MemberProcess(spec, disk, "m1") as process:
        refused = process.opened()
        if refused is None:
            assert any(get(process, key) is not None for key in client.answered)
        else:
            assert refused.error in ("DataDirectoryError", "StorageFullError")
    (disk / "filler").unlink()
    with MemberProcess(spec, disk, "m1") as process:
        assert process.opened() is None
        wait_for(lambda: process.status().role == "leader" or None, "a leader")
        wait_for(lambda: process.status().ready or None, "everything applied")
        assert {key: get(process, key) for key in client.answered} == client.answered
        wait_for(lambda: alarms(process) == () or None, "the end of the alarm")
