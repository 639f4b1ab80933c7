"""Measures each storage step of a put in isolation. Their sum is a lower bound for any cluster."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from statistics import median
from typing import Final

from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.results.records import Sample
from etcray_bench.results.store import now
from etcray_storage.files.engine import configure_arrow
from etcray_storage.log.log import Log
from etcray_storage.log.record import LogRecord
from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.members import ListedMember
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.proto.rpc_pb2 import PutRequest
from etcray_storage.protocol import commands, versions
from etcray_storage.protocol.commands import CommandKind
from etcray_storage.protocol.limits import FLUSH_ROWS
from etcray_storage.protocol.types import Entry, EntryKind, HardState, Index, MemberId, Term

WARM_UP_SECONDS: Final = 0.5
VALUE_BYTES: Final = 256
FLUSHED_ENTRIES: Final = 3_000
"""About the number of entries that one client writes in `FLUSH_INTERVAL_SECONDS`."""
KEPT_BYTES: Final = 32 * 2**20
"""A compaction keeps this much of the log."""

MEMBER_ID: Final = MemberId(1)

Part = Callable[[], object]
"""A call performs the step once."""


def requests_of(puts: int) -> list[bytes]:
    return [
        PutRequest(key=b"bench/%08d" % number, value=os.urandom(VALUE_BYTES)).SerializeToString()
        for number in range(puts)
    ]


def entry_of(index: int, requests: list[bytes]) -> Entry:
    """The log entry that a leader makes of a gateway's batch. The session begins with sequence 0."""
    sequence, kinds = index - 1, bytes([CommandKind.PUT]) * len(requests)
    batch = commands.encode_batch(commands.Batch(1, sequence, max(0, sequence - 1), kinds, requests))
    payload = commands.encode_payload(commands.Payload(index, [batch]))
    return Entry(Index(index), Term(1), EntryKind.COMMANDS, payload)


def first_entry() -> Entry:
    """Raises the cluster version, as the leader of a new cluster does, and opens the session."""
    kinds, newest = bytes([CommandKind.CLUSTER_VERSION]), commands.encode_cluster_version(versions.NEWEST)
    batches = (
        commands.Batch(commands.INTERNAL_SESSION, 1, 0, kinds, [newest]),
        commands.Batch(1, 0, 0, b"", []),
    )
    payload = commands.encode_payload(commands.Payload(1, [commands.encode_batch(one) for one in batches]))
    return Entry(Index(1), Term(1), EntryKind.COMMANDS, payload)


def sync(puts: int, directory: Path) -> Part:
    """Append 4 KiB to a file, and sync it."""
    file = os.open(directory / "file", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    page = os.urandom(4096)

    def once() -> None:
        os.write(file, page)
        os.fsync(file)

    return once


def append(puts: int, directory: Path, *, is_maintained: bool = False) -> Part:
    """Append one entry with a batch of puts to a member's log, durably. If it `is_maintained`, the log also
    does its background work, as often as under a load with such batches."""
    log = Log.open(directory / "log")
    requests = requests_of(puts)

    def once() -> None:
        entry = entry_of(log.last_index + 1, requests)
        log.append(LogRecord(HardState(Term(1), MEMBER_ID, Index(0)), (entry,)))
        if is_maintained and log.last_index % max(13, 60 - puts // 4) == 0:
            log.maintain()
            if log.first_within(2 * KEPT_BYTES) > log.first_index:
                log.compact(Index(log.first_within(KEPT_BYTES) - 1))

    return once


def apply(puts: int, directory: Path) -> Part:
    """Apply one entry with a batch of puts in memory, and flush the tables as often as a member does."""
    requests = requests_of(puts)
    tables = Tables.open(directory / "tables")
    machine = StateMachine(tables, [ListedMember(MEMBER_ID, "solo", (), ())])
    machine.apply(first_entry())

    def once() -> None:
        index = machine.applied_index + 1
        machine.apply(entry_of(index, requests))
        if index % FLUSHED_ENTRIES == 0 or machine.unflushed_rows >= FLUSH_ROWS:
            flush = machine.take_flush()
            assert flush is not None, f"entry {index} changed nothing"
            tables.stage(flush)
            tables.write()

    return once


PARTS: Final[dict[str, Callable[[int, Path], Part]]] = {
    "sync": sync,
    "log append": append,
    "maintained log": partial(append, is_maintained=True),
    "apply": apply,
}


def measure(name: str, puts: int, seconds: float, directory: Path) -> dict[str, float]:
    """Time one step. Run this in a separate process, whose CPU time is then that of the step."""
    configure_arrow()
    once = PARTS[name](puts, directory)
    until = time.perf_counter() + WARM_UP_SECONDS
    while time.perf_counter() < until:
        once()
    cpu_before = time.process_time()
    durations: list[float] = []
    begun = time.perf_counter()
    while begun < until + seconds or not durations:
        once()
        ended = time.perf_counter()
        durations.append(ended - begun)
        begun = ended
    cpu_us = (time.process_time() - cpu_before) / len(durations) * 1e6
    return {"latency_us": median(durations) * 1e6, "cpu_us": cpu_us}


class Parts(Experiment):
    name = "parts"
    question = "What do an fsync, a log append and an apply cost in isolation?"
    variables = (
        Variable("part", tuple(PARTS), quick=("log append",)),
        Variable("puts", (1, 64, 256), quick=(1,)),
    )
    plots = (
        Plot("bars", x="part", lines=("puts",), y="cpu_us", y_label="us of CPU"),
        Plot("bars", x="part", lines=("puts",), y="latency_us", y_label="us of wall time"),
    )
    seconds = 3.0
    quick_seconds = 1.0
    measures_alone = True
    caption = (
        "Sync: 4 KiB written to a file with fsync. Log append: one durable entry that holds the batch. "
        "Maintained log: the same, with its share of writing and deleting segments. "
        "Apply: that entry applied in memory, including its share of a table flush. For the CPU time of "
        "gateway and members per put, see `etcray experiment versus-etcd`."
    )

    def makes_sense(self, point: PointValues) -> bool:
        return point["part"] != "sync" or point["puts"] == 1

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        started_at = now()
        tell(f"{point['part']}, {point['puts']} puts")
        with (
            tempfile.TemporaryDirectory(prefix="parts-", dir=settings.directory) as directory,
            ProcessPoolExecutor(1, get_context("spawn")) as process,
        ):
            asked = (str(point["part"]), int(point["puts"]), settings.seconds, Path(directory))
            figures = process.submit(measure, *asked).result()
        return Sample(system="etcray", started_at=started_at, seconds=settings.seconds, figures=figures)
