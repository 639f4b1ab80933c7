"""Measures `etcray up --follow`: the copy's lag, and what it costs its source and its own machine."""

from __future__ import annotations

import asyncio
import os
import subprocess
import tempfile
import threading
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import psutil

from etcray.client import AsyncClient, Client, EtcrayError
from etcray_bench.catalog.footprint import footprint_of
from etcray_bench.catalog.probes import percentile
from etcray_bench.catalog.start import START_SECONDS_MAX, UP, Foreground
from etcray_bench.errors import LaboratoryError
from etcray_bench.etcd import free_ports
from etcray_bench.experiments.experiment import Experiment, Plot
from etcray_bench.experiments.trial import Trial
from etcray_bench.processes import private_bytes
from etcray_bench.systems.spec import ETCD
from etcray_storage.protocol.limits import MIB

SOURCE: Final = {"system": ETCD, "members": 1}
WRITERS: Final = 64
KEYS: Final = 1_000
LARGE_VALUE_BYTES: Final = 2_000
CATCH_UP_SECONDS_MAX: Final = 1_800


async def _write(endpoint: str, count: int, value_bytes: int, rate: float = float("inf")) -> dict[int, float]:
    """Put so many values. Returns the time of each revision's response."""
    written: dict[int, float] = {}
    async with AsyncClient(endpoint, 60) as client:

        async def write(first: int) -> None:
            for number in range(first, count, WRITERS):
                await asyncio.sleep(begun + number / rate - time.monotonic())
                result = await client.put(f"/k/{number % KEYS}", os.urandom(value_bytes // 2).hex())
                written[result.revision] = time.monotonic()

        begun = time.monotonic()
        await asyncio.gather(*map(write, range(WRITERS)))
    return written


@contextmanager
def _copy(trial: Trial) -> Generator[Foreground]:
    """A new copy of the trial's etcd, once it answers."""
    trial.client.put("probe", "x")
    with tempfile.TemporaryDirectory(prefix="copy-", dir=trial.settings.directory) as folder:
        address = f"127.0.0.1:{free_ports(1)[0]}"
        options = ["--data-dir", f"{folder}/data", "--listen", address, "--follow", trial.system.endpoints[0]]
        copy = Foreground(Path(folder), [*UP, *options, f"--nodes={trial.point['copy_members']}"], [address])
        try:
            copy.launch()
            _await_revision(copy, 1)
            yield copy
        finally:
            copy.stop(orderly=True)


def _await_revision(copy: Foreground, revision: int) -> None:
    deadline = time.monotonic() + CATCH_UP_SECONDS_MAX
    with Client(list(copy.endpoints), START_SECONDS_MAX) as client:
        while client.range("probe").revision < revision:
            if time.monotonic() > deadline:
                raise LaboratoryError(f"the copy lacks revision {revision} after {CATCH_UP_SECONDS_MAX} s")
            time.sleep(0.5)


async def _lags(source: str, copy: str, rate: int, seconds: float) -> dict[str, float]:
    count, seen = max(1, int(rate * seconds)), dict[int, float]()
    async with AsyncClient(copy, 60) as client, client.watch("/k/", prefix=True) as watch:

        async def read() -> None:
            while len(seen) < count:
                event = await anext(watch)
                seen[event.revision] = time.monotonic()

        begun = time.monotonic()
        async with asyncio.timeout(seconds + START_SECONDS_MAX):
            written, _ = await asyncio.gather(_write(source, count, 256, rate), read())
    lags = [(seen[revision] - at) * 1e3 for revision, at in written.items()]
    figures = {
        "lag_ms_p50": percentile(lags, 0.5),
        "lag_ms_p99": percentile(lags, 0.99),
        "lag_ms_max": max(lags),
    }
    return figures | {"written_per_second": count / (max(written.values()) - begun)}


def _lag(trial: Trial) -> dict[str, float]:
    with _copy(trial) as copy:
        _await_revision(copy, trial.client.range("probe").revision)
        rate = trial.point["puts_per_second"]
        return asyncio.run(_lags(trial.system.endpoints[0], copy.endpoints[0], rate, trial.seconds))


FOLLOW_LAG = Experiment(
    "follow-lag",
    "How far is a copy behind the etcd that it follows?",
    variables={"puts_per_second": 1_000, "copy_members": 3},
    quick={"puts_per_second": 100},
    options=SOURCE,
    workload=None,
    measures=_lag,
    seconds=20.0,
    plots=[Plot("bars", x="puts_per_second", y="lag_ms_p99")],
    caption="From etcd's response to a put of 256 bytes, until a watcher of the copy has its event.",
)


@contextmanager
def _probing(trial: Trial, phase: str, cores: list[int]) -> Generator[None]:
    """One client on these cores puts without a pause during the block. Adds the figures of that phase."""
    puts: list[tuple[float, float, bool]] = []  # when each ended, how long it took, and whether it succeeded
    ended, begun = threading.Event(), time.monotonic()

    def put() -> None:
        os.sched_setaffinity(0, cores)
        with trial.system.client(10) as client:
            while not (puts and ended.is_set()):
                sent, is_done = time.monotonic(), False
                with suppress(EtcrayError):
                    is_done = bool(client.put("probe", "x"))
                puts.append((time.monotonic() - begun, time.monotonic() - sent, is_done))

    thread = threading.Thread(target=put, name="probe")
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
    seconds, done = puts[-1][0], [int(at) for at, _, is_done in puts if is_done]
    figures = {
        "seconds": seconds,
        "puts_per_second": len(done) / seconds,
        "fewest_puts_per_second": min(map(done.count, range(int(seconds))), default=len(done) / seconds),
        "slowest_put_seconds": max(took for _, took, _ in puts),
        "failed_puts": len(puts) - len(done),
        "etcd_heap_mib": private_bytes(trial.system.find("leader").id) / MIB,
    }
    trial.figures |= {f"{phase}_{name}": value for name, value in figures.items()}


def _beside_source(trial: Trial) -> dict[str, float]:
    endpoint, revision = trial.system.endpoints[0], trial.client.range("probe").revision
    if (missing := trial.point["revisions"] - revision) > 0:
        revision = max(asyncio.run(_write(endpoint, missing, LARGE_VALUE_BYTES)))
    cores = sorted(os.sched_getaffinity(0))
    own, others = cores[: max(1, len(cores) // 2)], cores[len(cores) // 2 :]
    for thread in psutil.Process(trial.system.find("leader").id).threads():
        os.sched_setaffinity(thread.id, own)
    assert trial.settings.etcd is not None, "an etcd runs, and there is no program for it"
    with ExitStack() as stack:
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, others)
        with _probing(trial, "alone", own):
            time.sleep(trial.seconds)
        with (
            tempfile.TemporaryDirectory(dir=trial.settings.directory) as folder,
            _probing(trial, "snapshot", own),
        ):
            save = ["--endpoints", endpoint, "snapshot", "save", f"{folder}/snapshot.db"]
            subprocess.run([trial.settings.etcd.with_name("etcdctl"), *save], check=True, capture_output=True)
        with _copy(trial) as copy, _probing(trial, "copy", own):
            _await_revision(copy, revision)
    return {"copy_share": trial.figures["copy_puts_per_second"] / trial.figures["alone_puts_per_second"]}


FOLLOW_SOURCE = Experiment(
    "follow-source",
    "How much does the first start of a copy slow down its source, compared with `etcdctl snapshot save`?",
    variables={"revisions": 200_000, "copy_members": 1},
    quick={"revisions": 1_000},
    options=lambda point: {**SOURCE, "purpose": f"{point['revisions']} revisions"},
    workload=None,
    measures=_beside_source,
    repetitions=1,
    plots=[Plot("bars", x="revisions", y="copy_share")],
    caption="Revisions of 2 kB. etcd and one client have half of the cores, and their neighbour the others.",
)


def _footprint(trial: Trial) -> dict[str, float]:
    endpoint = trial.system.endpoints[0]
    asyncio.run(_write(endpoint, trial.point["values"], LARGE_VALUE_BYTES))
    with _copy(trial) as copy:

        def wait(seconds: float) -> None:
            for _ in range(round(seconds) or 1):
                trial.client.put("probe", "x")
                time.sleep(1)

        return footprint_of(copy, trial.seconds, wait)


FOLLOW_FOOTPRINT = Experiment(
    "follow-footprint",
    "How much CPU and memory does a small copy take, whose source changes once a second?",
    variables={"values": 100, "copy_members": 1},
    options=lambda point: {**SOURCE, "purpose": f"{point['values']} values"},
    workload=None,
    measures=_footprint,
    lower_is_better=["cores"],
    seconds=30.0,
    plots=[Plot("bars", x="values", y="memory_mib")],
    caption="Values of 2 kB. All processes of `etcray up --follow`, measured as in the experiment `idle`.",
)
