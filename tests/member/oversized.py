"""Legal requests that stopped the members of 2d906fa4, and a recorder of the directories that they left.

    python -m tests.member.oversized NAME DIRECTORY    # with that release's Python, in its checkout

Keys are long but repetitive, so that the archives beside this file are small."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from etcray.protocol.spec import Upkeep
from etcray_storage.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from etcray_storage.protocol.commands import Batch, CommandKind
from tests.member.local_cluster import STEADY, LocalCluster, put_batch
from tests.waiting import wait_for

SESSION = 7
LISTED_KEYS = 5_000


def long_key(number: int, length: int) -> bytes:
    """They differ at their ends only."""
    return b"/long/".ljust(length - 6, b"k") + b"%06d" % number


class Writer:
    """One member at a cluster version, and a session."""

    def __init__(self, directory: Path, version: int) -> None:
        self.cluster = LocalCluster(directory, 1, STEADY, upkeep=Upkeep(cluster_version=version))
        wait_for(lambda: self.cluster.leader().status().cluster_version == version or None, "the version")
        self.opened = self.cluster.leader()._require_open()
        self.cluster.open_session(SESSION)
        self._sequence = 0
        self.put({b"/config": b"kept"})

    def put(self, pairs: dict[bytes, bytes]) -> None:
        self._sequence += 1
        self.cluster.propose(put_batch(SESSION, self._sequence, pairs, self._sequence - 1))

    def command(self, kind: CommandKind, request) -> int:
        """The number of its error."""
        self._sequence += 1
        data = [request.SerializeToString()]
        batch = Batch(SESSION, self._sequence, self._sequence - 1, bytes([kind]), data, True)
        return self.cluster.propose(batch).answer.errors[0]

    def put_long_keys(self, count: int, length: int) -> None:
        at_once = max(1, 1_000_000 // length)
        for first in range(0, count, at_once):
            self.put({long_key(number, length): b"v" for number in range(first, min(count, first + at_once))})


def long_keys(writer: Writer) -> None:
    """100 keys of 1 MB, put and deleted."""
    writer.put_long_keys(100, 1_000_000)
    assert (
        writer.command(CommandKind.DELETE_RANGE, DeleteRangeRequest(key=b"/long/", range_end=b"/long0")) == 0
    )


def large_response(writer: Writer) -> None:
    """A transaction that writes, and lists 5,000 keys of 100 bytes 90 times: a response of 50 MB."""
    writer.put_long_keys(LISTED_KEYS, 100)
    listing = RequestOp(request_range=RangeRequest(key=b"/long/", range_end=b"/long0"))
    put = RequestOp(request_put=PutRequest(key=b"/listed", value=b"yes"))
    assert writer.command(CommandKind.TXN, TxnRequest(success=[put, *[listing] * 90])) == 0


if __name__ == "__main__":
    recorded = Writer(Path(sys.argv[2]), 4)
    {"long_keys": long_keys, "large_response": large_response}[sys.argv[1]](recorded)
    try:
        recorded.opened.storage.flush()
    finally:
        os._exit(0)
