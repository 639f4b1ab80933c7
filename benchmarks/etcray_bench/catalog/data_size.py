"""Measures large stores: memory, start-up, gets, lists, member replacement, and write latency meanwhile."""

from __future__ import annotations

import json
import random
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from etcray_bench.catalog import probes
from etcray_bench.catalog.start import UP, Foreground, await_history, launch_until_ready
from etcray_bench.etcd import EtcdCluster, free_ports
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.experiments.variables import cluster_conditions
from etcray_bench.processes import private_bytes
from etcray_bench.results.records import Point, Sample
from etcray_bench.results.store import now
from etcray_bench.systems.spec import ETCD, ETCRAY, SystemSpec
from etcray_bench.tables import Table

MB: Final = 1_000_000
MIB: Final = 2**20
RANGE_MB: Final = 170
LIST_MB: Final = 60
LISTERS: Final = 20
GETS: Final = 500
QUOTA_BYTES: Final = 64 * 2**30
REPLACE_SECONDS_MAX: Final = 1_800
DIRECT: Final = "etcray direct"

FIGURES: Final = {
    "fill_mb_per_second": "loading, MB/s",
    "member_anon_mib": "a member's own memory (RssAnon) after loading, MiB",
    "member_anon_mib_after_lists": "the same after the restart and the lists, MiB",
    "restart_seconds": "restart until the first put, s",
    "cold_get_ms_p50": "first get of a key after the restart, p50 ms",
    "cold_get_ms_p99": "the same, p99 ms",
    "warm_get_ms_p50": "second get of a key, p50 ms",
    "warm_get_ms_p99": "the same, p99 ms",
    "range_seconds": f"one range of {RANGE_MB} MB, s",
    "range_writer_wait_seconds": "longest wait of a writer beside it, s",
    "keys_only_seconds": "all keys, keys only, s",
    "keys_only_writer_wait_seconds": "longest wait of a writer beside it, s",
    "lists_seconds": f"{LISTERS} clients list {LIST_MB} MB at once, s",
    "lists_writer_wait_seconds": "longest wait of a writer beside them, s",
    "put_ms_p99": "put p99 on the idle cluster, ms",
    "replace_put_ms_p99": "put p99 while a member is replaced, ms",
    "replace_seconds": "replacing a member, s",
    "replace_mb_per_second": "the same, MB/s",
    "defragment_put_ms_p99": "put p99 during a defragmentation, ms",
    "delete_writer_wait_seconds": "longest wait of a writer while all keys are deleted, s",
    "compact_put_ms_p99": "put p99 while they are compacted, ms",
    "large_puts_per_second": f"puts of 1 MB by {probes.LARGE_PUT_CLIENTS} clients, per second",
}

Store = EtcdCluster | Foreground


def _plot(figure: str) -> Plot:
    return Plot("scaling", x="megabytes", lines=("system",), y=figure, y_label=FIGURES[figure])


class DataSize(Experiment):
    name = "data-size"
    question = "How do memory, start-up, gets, lists and replacement change from 100 MB to 5 GB in a member?"
    variables = (
        Variable("megabytes", (100, 1_730, 5_000), quick=(20,)),
        Variable("system", (ETCD, ETCRAY, DIRECT), quick=(ETCD, ETCRAY), in_turns=True),
    )
    plots = tuple(
        map(
            _plot,
            (
                "member_anon_mib",
                "restart_seconds",
                "cold_get_ms_p99",
                "range_seconds",
                "replace_mb_per_second",
            ),
        )
    )
    repetitions = 1
    measures_alone = True
    caption = (
        "Three members; etcray with its gateway and history. Values are 10 kB of random bytes. A list "
        "reads all data if there is less. The operating system's page cache is not dropped."
    )

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        system, keys = str(point["system"]), max(1, int(point["megabytes"]) * MB // probes.VALUE_BYTES)
        started_at, begun = now(), time.perf_counter()
        directory = Path(tempfile.mkdtemp(prefix="size-", dir=settings.directory))
        store = _store_of(system, directory, settings)
        try:
            figures = _load_and_restart(store, keys, tell)
            figures |= _reads(store, keys, tell)
            figures |= _changes(store, keys, settings.seconds, tell)
        finally:
            store.stop(orderly=False)
            shutil.rmtree(directory, ignore_errors=True)
        spec = SystemSpec(
            system=ETCD if system == ETCD else ETCRAY,
            transport="direct" if system == DIRECT else "ray",
            options=(("quota_backend_bytes", QUOTA_BYTES),),
        )
        return Sample(
            system=spec.system,
            started_at=started_at,
            seconds=time.perf_counter() - begun,
            figures=figures,
            conditions={**cluster_conditions(spec), "keys": keys, "value_bytes": probes.VALUE_BYTES},
        )

    def summary(self, points: Sequence[Point]) -> Table:
        measured = [point for point in points if point.samples]
        headings = [f"{point.variables['megabytes']:,} MB, {point.variables['system']}" for point in measured]
        rows = [(label, *(_shown(point, name) for point in measured)) for name, label in FIGURES.items()]
        return Table("", ("", *headings), rows, 1)


def _shown(point: Point, figure: str) -> str:
    values = [sample.figures[figure] for sample in point.samples if figure in sample.figures]
    if not values:
        return ""  # measured by an earlier version
    median = statistics.median(values)
    return f"{median:,.0f}" if median >= 10 else f"{median:.2g}"


def _store_of(system: str, directory: Path, settings: Settings) -> Store:
    quota = {"--quota-backend-bytes": str(QUOTA_BYTES)}
    if system == ETCD:
        return EtcdCluster(directory, binary=settings.etcd, options=quota | _short_log(settings.etcd))
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    options = {
        "--data-dir": str(directory / "data"),
        "--listen": endpoint,
        "--transport": "direct" if system == DIRECT else "ray",
        **quota,
    }
    return Foreground(directory, [*UP, *map("=".join, options.items())], [endpoint])


def _short_log(etcd: Path | None) -> dict[str, str]:
    """Flags that shorten etcd's in-memory log, which is limited by the number of entries, not by their size.
    The values are etcd's defaults divided by the keys per entry here. Older releases lack the second flag."""
    usage = subprocess.run([etcd or "etcd", "--help"], capture_output=True, text=True, check=False)
    counts = {"--snapshot-count": 10_000, "--snapshot-catchup-entries": 5_000}
    known = usage.stdout + usage.stderr
    return {flag: str(count // probes.TXN_KEYS) for flag, count in counts.items() if flag in known}


def _load_and_restart(store: Store, keys: int, report: Reporter) -> dict[str, float]:
    launch_until_ready(store)
    await_history(store)
    report(f"writing {keys:,} keys")
    begun = time.perf_counter()
    probes.fill(store.endpoints, keys)
    figures = {"fill_mb_per_second": keys * probes.VALUE_BYTES / MB / (time.perf_counter() - begun)}
    figures["member_anon_mib"] = _anon_mib(store)
    report("restarting")
    store.stop(orderly=True)
    figures["restart_seconds"] = launch_until_ready(store)
    return figures


def _reads(store: Store, keys: int, report: Reporter) -> dict[str, float]:
    endpoints, figures = store.endpoints, dict[str, float]()
    _await_all_members(store)
    report("gets")
    numbers = random.Random(1).sample(range(keys), min(keys, GETS))
    for name in ("cold", "warm"):
        seconds = probes.time_gets(endpoints, numbers)
        figures[f"{name}_get_ms_p50"] = 1_000 * probes.percentile(seconds, 0.5)
        figures[f"{name}_get_ms_p99"] = 1_000 * probes.percentile(seconds, 0.99)

    def first(megabytes: int) -> int:
        return min(keys, megabytes * MB // probes.VALUE_BYTES)

    lists: dict[str, Callable[[], float]] = {
        "range": lambda: probes.time_lists(endpoints, first(RANGE_MB)),
        "keys_only": lambda: probes.time_lists(endpoints, keys, keys_only=True),
        "lists": lambda: probes.time_lists(endpoints, first(LIST_MB), clients=LISTERS),
    }
    for name, measure in lists.items():
        report(name.replace("_", " "))
        with probes.Writer(endpoints) as writer:
            figures[f"{name}_seconds"] = measure()
        figures[f"{name}_writer_wait_seconds"] = max(writer.waits)
    figures["member_anon_mib_after_lists"] = _anon_mib(store)
    return figures


def _changes(store: Store, keys: int, seconds: float, report: Reporter) -> dict[str, float]:
    figures: dict[str, float] = {}
    follower = _follower(store)
    staying = [one for place, one in enumerate(store.endpoints) if place != follower]
    with probes.Writer(staying) as writer:
        time.sleep(seconds)
    figures["put_ms_p99"] = 1_000 * probes.percentile(writer.waits, 0.99)
    report("replacing a member")
    with probes.Writer(staying) as writer:
        begun = time.perf_counter()
        if isinstance(store, EtcdCluster):
            store.replace(int(follower), REPLACE_SECONDS_MAX)
        else:
            store.command("member", "replace", str(follower), f"--timeout={REPLACE_SECONDS_MAX}")
        figures["replace_seconds"] = time.perf_counter() - begun
    figures["replace_mb_per_second"] = keys * probes.VALUE_BYTES / MB / figures["replace_seconds"]
    figures["replace_put_ms_p99"] = 1_000 * probes.percentile(writer.waits, 0.99)
    report("defragmenting")
    with probes.Writer(staying) as writer:
        probes.defragment(store.endpoints[follower if isinstance(follower, int) else 0])
    figures["defragment_put_ms_p99"] = 1_000 * probes.percentile(writer.waits, 0.99)
    report("deleting all keys")
    with probes.Writer(store.endpoints) as writer:
        probes.delete_all(store.endpoints)
        time.sleep(min(seconds, 2.0))  # for what is written to disk afterwards
    figures["delete_writer_wait_seconds"] = max(writer.waits)
    report("compacting")
    with probes.Writer(store.endpoints) as writer:
        probes.compact_all(store.endpoints)
        time.sleep(seconds)  # for what is removed in the background
    figures["compact_put_ms_p99"] = 1_000 * probes.percentile(writer.waits, 0.99)
    report("puts of 1 MB")
    figures["large_puts_per_second"] = probes.large_puts_per_second(store.endpoints, seconds)
    return figures


def _members(store: Foreground) -> list[dict[str, int | str]]:
    members: list[dict[str, int | str]] = json.loads(store.command("status", "--json"))["members"]
    return members


def _await_all_members(store: Store) -> None:
    """Wait for all members. The first put needed only a quorum, and a starting member would skew results."""
    if isinstance(store, EtcdCluster):
        store.await_leader()
        return
    deadline = time.monotonic() + REPLACE_SECONDS_MAX
    while not all(member["ready"] for member in _members(store)) and time.monotonic() < deadline:
        time.sleep(0.5)


def _anon_mib(store: Store) -> float:
    """The private memory of the largest member."""
    if isinstance(store, EtcdCluster):
        processes = store.process_ids
    else:
        processes = [int(member["process_id"]) for member in _members(store)]
    return max(map(private_bytes, processes)) / MIB


def _follower(store: Store) -> int | str:
    """The number of an etcd process, or the name of an etcray member."""
    if isinstance(store, Foreground):
        return next(member["name"] for member in _members(store) if member["role"] != "leader")
    for number, endpoint in enumerate(store.endpoints):
        with probes.connect([endpoint]) as client:
            status = client.status()
        if status.leader != status.member_id:
            return number
    raise AssertionError("every member leads")
