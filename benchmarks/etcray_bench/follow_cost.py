"""What `--follow` costs: `python -m etcray_bench.follow_cost source [REVISIONS] | footprint [SECONDS]`.

`source` fills etcd 3.7 with revisions of 2 kB. One client then puts without a pause: alone, beside `etcdctl
snapshot save`, and beside the first start of a copy. etcd and that client have half of the cores, and their
neighbour has the others.

`footprint` measures all processes of a copy of 200 KiB, whose source changes once a second.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import psutil

from etcray.client import AsyncClient, Client, EtcrayError
from etcray.runtime import run_file
from etcray_bench.etcd import EtcdCluster, find_etcd, free_ports
from etcray_storage.limits import MIB

NAME: Final = "follow-cost"
WRITERS: Final = 128
KEYS: Final = 1_000
VALUE_BYTES: Final = 2_000
ALONE_SECONDS: Final = 5.0
SETTLE_SECONDS: Final = 10.0
CATCH_UP_SECONDS_MAX: Final = 1_800


async def fill(endpoint: str, revisions: int) -> None:
    async with AsyncClient(endpoint, 60) as client:

        async def write(first: int) -> None:
            for number in range(first, revisions, WRITERS):
                await client.put(f"/k/{number % KEYS}", os.urandom(VALUE_BYTES // 2).hex())

        await asyncio.gather(*map(write, range(WRITERS)))


@contextmanager
def copying(directory: Path, source: str) -> Iterator[Client]:
    """A client of a new copy, once it has begun to copy."""
    etcray, address = [sys.executable, "-m", "etcray.cli"], f"127.0.0.1:{free_ports(1)[0]}"
    options = ["--name", NAME, "--data-dir", str(directory / "copy"), "--listen", address, "--follow", source]
    subprocess.run([*etcray, "up", "--detach", *options], check=True, stdout=subprocess.DEVNULL)
    try:
        with Client(address, timeout=60) as client:
            yield client
    finally:
        subprocess.run([*etcray, "down", "--name", NAME], check=True, stdout=subprocess.DEVNULL)


def cpu_seconds(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)


class Prober:
    """One client that puts until `stop`, on these cores."""

    def __init__(self, endpoint: str, etcd: psutil.Process, cores: list[int]) -> None:
        self._puts: list[tuple[float, float, bool]] = []
        """When each ended, how long it took, and whether it succeeded."""
        self._etcd = etcd
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(endpoint, cores), daemon=True)
        self._thread.start()
        self._rate_alone = 0.0

    def _run(self, endpoint: str, cores: list[int]) -> None:
        os.sched_setaffinity(0, cores)
        with Client(endpoint, timeout=10) as client:
            while not self._stopping.is_set():
                began, is_done = time.monotonic(), False
                with suppress(EtcrayError):
                    is_done = bool(client.put("probe", "x"))
                self._puts.append((time.monotonic(), time.monotonic() - began, is_done))

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Prints what the block has done to the puts. Rates are relative to the first phase."""
        began, first = time.monotonic(), len(self._puts)
        yield
        puts, seconds = self._puts[first:], time.monotonic() - began
        done = [int(at - began) for at, _, is_done in puts if is_done]
        rate = len(done) / seconds
        self._rate_alone = self._rate_alone or rate
        worst = min((done.count(second) for second in range(int(seconds))), default=rate)
        memory = self._etcd.memory_info()
        print(
            f"{name}: {seconds:.1f} s, {rate:.0f} puts a second ({rate / self._rate_alone:.0%}), worst "
            f"second {worst / self._rate_alone:.0%}; slowest {max(one[1] for one in puts):.2f} s, "
            f"{len(puts) - len(done)} failed; etcd's heap {(memory.rss - memory.shared) // MIB} MiB",
            flush=True,
        )


def measure_source(directory: Path, etcd: EtcdCluster, revisions: int = 200_000) -> None:
    endpoint, process = etcd.endpoints[0], psutil.Process(etcd.process_ids[0])
    asyncio.run(fill(endpoint, revisions))
    cores = sorted(os.sched_getaffinity(0))
    own, others = cores[: max(1, len(cores) // 2)], cores[len(cores) // 2 :]
    for thread in process.threads():
        os.sched_setaffinity(thread.id, own)
    prober = Prober(endpoint, process, own)
    os.sched_setaffinity(0, others)
    with prober.phase("alone"):
        time.sleep(ALONE_SECONDS)
    with prober.phase("etcdctl snapshot save"):
        save = ["--endpoints", endpoint, "snapshot", "save", str(directory / "snapshot.db")]
        subprocess.run([find_etcd("3.7").with_name("etcdctl"), *save], check=True, capture_output=True)
    (directory / "snapshot.db").unlink()
    with copying(directory, endpoint) as copy:
        with prober.phase("a copy catches up"):
            deadline = time.monotonic() + CATCH_UP_SECONDS_MAX
            while copy.range("probe").revision <= revisions:
                assert time.monotonic() < deadline, "the copy has not caught up"
                time.sleep(0.5)
        prober.stop()


def measure_footprint(directory: Path, etcd: EtcdCluster, seconds: int = 30) -> None:
    asyncio.run(fill(etcd.endpoints[0], 100))
    with copying(directory, etcd.endpoints[0]), Client(etcd.endpoints[0]) as source:
        time.sleep(SETTLE_SECONDS)
        record = run_file.read(NAME)
        assert record is not None, "the copy has ended"
        launcher = psutil.Process(record.process_id)
        processes = [launcher, *launcher.children(recursive=True)]
        before, began = [cpu_seconds([one]) for one in processes], time.monotonic()
        for _ in range(seconds):
            source.put("probe", "x")
            time.sleep(1)
        elapsed = time.monotonic() - began
        shares = [(cpu_seconds([one]) - used) / elapsed for one, used in zip(processes, before, strict=True)]
        sizes = [one.memory_full_info().pss for one in processes]
        for process, share, size in zip(processes, shares, sizes, strict=True):
            print(f"{process.name():<20} {size // MIB:>4} MiB {share:>6.1%}")
        print(f"{'all (PSS, one core)':<20} {sum(sizes) // MIB:>4} MiB {sum(shares):>6.1%}")


def main() -> None:
    measures = {"source": measure_source, "footprint": measure_footprint}
    if len(sys.argv) not in (2, 3) or sys.argv[1] not in measures:
        sys.exit(__doc__)
    with (
        tempfile.TemporaryDirectory() as directory,
        EtcdCluster(Path(directory, "etcd"), members=1, binary=find_etcd("3.7")) as etcd,
    ):
        measures[sys.argv[1]](Path(directory), etcd, *map(int, sys.argv[2:]))


if __name__ == "__main__":
    main()
