"""Clients that go on writing whatever happens to the cluster, and remember what they were told."""

from __future__ import annotations

import math
import os
import signal
import threading
import time
import uuid
from pathlib import Path

from etcray import Client, Cluster
from etcray.client import NotAnsweredError, UnavailableError
from etcray.protocol.status import ActorReport, ClusterStatus
from etcray_bench import failures
from tests.waiting import until_next_tick, wait_for

PAUSE_SECONDS = 0.01
BUSY_SECONDS = 1.0
"""Writers pause so briefly during `progress`, and for this long after it, when tests inject their faults."""


class Writers:
    """Each writer puts 1, 2, 3 ... under a key of its own. With `retries` a writer sends a put again
    that was never sent or not answered (a client must, if the gateway itself goes away)."""

    def __init__(self, endpoint: str, count: int = 8, *, retries: bool = False) -> None:
        self._endpoint = endpoint
        self._retries = retries
        self._done = threading.Event()
        self.revisions: list[int] = []
        """Of every acknowledged put."""
        self.errors: list[BaseException] = []
        self.last: dict[bytes, int] = {}
        """By key: the newest acknowledged number."""
        self.resent = 0
        self._busy_until = 0.0
        keys = [f"{uuid.uuid4()}".encode() for _ in range(count)]
        self._threads = [threading.Thread(target=self._write, args=(key,)) for key in keys]

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._done.set()
        for thread in self._threads:
            thread.join()

    def progress(self, more: int = 100) -> None:
        """Wait until this many further puts are acknowledged."""
        enough = len(self.revisions) + more
        self._busy_until = math.inf
        wait_for(lambda: self.errors or len(self.revisions) >= enough, f"{more} more puts")
        self._busy_until = time.monotonic() + BUSY_SECONDS

    def _write(self, key: bytes) -> None:
        with Client(self._endpoint) as client:
            number = 0
            while not self._done.is_set() and not self.errors:
                number += 1
                try:
                    self.revisions.append(self._put(client, key, number))
                except Exception as e:
                    self.errors.append(e)
                    return
                self.last[key] = number
                is_busy = time.monotonic() < self._busy_until
                time.sleep(PAUSE_SECONDS if is_busy else until_next_tick())

    def _put(self, client: Client, key: bytes, number: int) -> int:
        while True:
            try:
                return client.put(key, b"%d" % number).revision
            except (UnavailableError, NotAnsweredError):
                if not self._retries or self._done.is_set():
                    raise
                self.resent += 1
                time.sleep(0.02)

    def check(self, client: Client) -> None:
        """Nothing acknowledged is lost, and nothing was applied twice."""
        assert self.errors == [], self.errors
        for key, number in self.last.items():
            pair = client.get(key)
            assert pair is not None
            assert pair.value == b"%d" % number
            # The version counts the applied puts: one more for each that was sent again after its
            # acknowledgement was lost together with the gateway.
            assert number <= pair.version <= number + self.resent
        assert len(set(self.revisions)) == len(self.revisions)
        if self.resent == 0:
            assert sorted(self.revisions) == list(range(min(self.revisions), max(self.revisions) + 1))


def kill(actor: ActorReport, how: signal.Signals = signal.SIGKILL) -> None:
    assert actor.process_id > 0, f"{actor.name} has no process: 0 would mean all of ours"
    if how is signal.SIGKILL:
        failures.expect("died", process=actor.process_id)
    os.kill(actor.process_id, how)


def kill_all(cluster: Cluster) -> None:
    """Every process but Ray's own, at once."""
    wait_for(lambda: all(member.process_id for member in cluster.status().members), "all members")
    status = cluster.status()
    for actor in (*status.members, *status.gateways):
        kill(actor)
    failures.kill(status.supervisor.process_id)


def is_gone(process_id: int) -> bool:
    """True once the process has ended, whether or not its parent has noticed."""
    try:
        state = Path(f"/proc/{process_id}/stat").read_text().rsplit(")", 1)[1].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return True
    return state in ("Z", "X")


def wait_until_healed(cluster: Cluster, before: ClusterStatus) -> ClusterStatus:
    """Wait until everything serves again, and all members have applied what is committed."""

    def healed() -> ClusterStatus | None:
        status = cluster.status()
        is_healed = (
            status.ready
            and len(status.members) == len(before.members)
            and all(member.phase == "serving" for member in status.members)
            and not any(is_gone(actor.process_id) for actor in (*status.members, *status.gateways))
            and len({member.applied_index for member in status.members}) == 1
        )
        return status if is_healed else None

    return wait_for(healed, "a healed cluster")
