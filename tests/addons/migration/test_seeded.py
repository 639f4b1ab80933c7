"""A real etcd is written, compacted, killed and cut off, and its leases churn, while it is migrated.

The seed decides what happens to the source; the migration runs beside it in a thread.
"""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from etcray.addons.migration.migrator import Migration, Status
from etcray.client import Client, CompactedError, Delete, GrantedLease, NotFoundError, Put, UnavailableError
from etcray_bench.etcd import EtcdCluster
from tests.addons.migration.support import Proxy, assert_identical, revisions
from tests.etcd_tools import distributions
from tests.gateway.serving import ServingGateway
from tests.suites import seeds

WAIT_SECONDS = 120
SHORT_TTL = 2
SEEDS = seeds(1, long=12)
RELEASES = [pytest.param(one.etcd, id=one.version) for one in distributions() if one.etcd]


class Workload:
    def __init__(self, client: Client, generator: random.Random) -> None:
        self.client = client
        self.generator = generator
        self.leases: list[GrantedLease] = []

    def write(self, count: int) -> None:
        for _ in range(count):
            with suppress(NotFoundError):  # the lease has expired
                self._step()

    def _step(self) -> None:
        generator, client = self.generator, self.client
        key, other = (f"/{number // 20}/{number}" for number in generator.sample(range(200), 2))
        lease = generator.choice([0, 0, *(one.id for one in self.leases[-3:])])
        value = generator.randbytes(generator.choice([0, 10, 100, 20_000]))
        what = generator.random()
        if what < 0.55:
            client.put(key, value, lease=lease)
        elif what < 0.7:
            client.txn().then(Put(key, value, lease=lease), Delete(other)).commit()
        elif what < 0.8:
            client.delete(key)
        elif what < 0.82:
            client.delete(key[:3], prefix=True)
        elif what < 0.94:
            self.leases.append(client.lease(generator.choice([SHORT_TTL, 600, 900])))
        elif self.leases:
            self.leases.pop(generator.randrange(len(self.leases))).revoke()

    def compact(self) -> None:
        """At a put: older etcds do not send a watcher the deletions of the compacted revision. Verification
        repairs that, but the revisions may differ afterwards."""
        revision = self.client.put("/compacted", "here").revision
        self.write(self.generator.randrange(5))
        self.client.compact(revision, physical=True)

    def stop(self) -> None:
        for lease in self.leases:
            if lease.ttl == SHORT_TTL:
                lease.revoke()


def serves(client: Client) -> bool:
    try:
        return bool(client.range("a").revision)
    except UnavailableError:
        return False


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("binary", RELEASES)
def test_the_target_ends_identical(
    binary: Path, seed: int, tmp_path: Path, serving: ServingGateway, target: Client
) -> None:
    generator = random.Random(seed)
    told: list[str] = []
    statuses: list[Status] = []
    ending: list[bool] = []
    options = {"--heartbeat-interval": "20", "--election-timeout": "200"}
    with (
        EtcdCluster(tmp_path, members=1, binary=binary, options=options) as etcd,
        Client(etcd.endpoints[0], timeout=30) as source,
        Proxy(etcd.endpoints[0]) as to_source,
        Proxy(serving.address) as to_target,
        Client(to_source.address, timeout=5) as read,
        Client(to_target.address, timeout=5) as written,
        ThreadPoolExecutor(1) as pool,
    ):

        def report(status: Status) -> bool:
            statuses.append(status)
            return bool(ending)

        def run() -> None:
            with Migration(read, written, told.append) as migration:
                migration.copy(overwrite=False)
                migration.follow(report)

        def wait(condition: Callable[[], bool]) -> None:
            deadline = time.monotonic() + WAIT_SECONDS
            while not condition():
                assert not running.done(), (running.result(), told)
                assert time.monotonic() < deadline, told
                time.sleep(0.02)

        workload = Workload(source, generator)
        workload.write(150)
        workload.compact()
        running = pool.submit(run)
        try:
            workload.write(50)
            wait(lambda: bool(statuses))
            faults = ["compact", "kill", "outage", "lost answers"] * 2
            generator.shuffle(faults)
            for fault in faults:
                to_source.is_cut = fault == "outage"
                losses = random.Random(seed)
                rate = 0.1 if fault == "lost answers" else 0.0
                to_target.drops_answer = lambda losses=losses, rate=rate: losses.random() < rate
                workload.write(generator.randint(30, 80))
                if fault == "kill":
                    etcd.signal(0, signal.SIGKILL)
                    etcd.restart(0)
                    wait(lambda: serves(source))
                    workload.write(10)
                if fault != "lost answers":
                    workload.compact()
                to_source.is_cut = False
                if fault == "outage" or generator.random() < 0.5:
                    reached = revisions(source)[0]
                    wait(lambda reached=reached: statuses[-1].revision >= reached)
            to_target.drops_answer = lambda: False
            workload.stop()
            final, leases = revisions(source)[0], set(source.leases())

            def is_done() -> bool:
                last = statuses[-1]
                return last.can_move and (last.revision, last.verified.leases) == (final, leases)

            wait(is_done)
        finally:
            ending.append(True)
            to_source.is_cut = False
        running.result()
        assert_identical(source, target)
    assert statuses[-1].same_revisions
    assert all(status.target_revision == status.revision for status in statuses)
    assert any("has compacted revision" in line for line in told)
    assert not [line for line in told if "verification failed" in line]
    with pytest.raises(CompactedError):
        target.get("a", revision=2)
