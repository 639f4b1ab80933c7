"""Finds the process that a row of the failover matrix means, and its fault."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from etcray.client import EtcrayError, Put, Value
from etcray.client.core import calls
from etcray.support.processes import descendants
from etcray_bench.catalog.sick_rows import CONTROL, EVERY_MEMBER, MEMBERS
from etcray_bench.errors import LaboratoryError
from etcray_bench.injection import faults
from etcray_bench.injection.interceptor import Rule
from etcray_bench.systems import throttling
from etcray_bench.systems.system import HEAL_SECONDS_MAX, Actor, System
from etcray_storage.protocol.limits import HISTORY_TAIL_BYTES_MAX

DISKS: Final = {
    "hung-writes": faults.HUNG_WRITES,
    "hung-reads": faults.HUNG_READS,
    "slow-disk": Rule(sync_seconds=0.1),
    CONTROL: Rule(sync_seconds=0.2),
}
THREADS: Final = {
    **dict.fromkeys(MEMBERS, "applier"),
    "relay": "relay",
    "gateway": "AsyncIO Thread: default",
    "history": "fetcher",
    "supervisor": "supervision",
}
"""The thread that does each role's main work."""
SAMPLE_SECONDS: Final = 0.4
CACHE_BYTES: Final = 2**20
COLD_VALUES: Final = 120
"""More than a step of scrubbing reads, which would leave them all in DuckDB's cache."""
COLD_VALUE_BYTES: Final = CACHE_BYTES // 4
PROVOKE_SECONDS_MAX: Final = 1.0
DEFRAGMENT: Final = calls.PreparedCall("/etcdserverpb.Maintenance/Defragment", b"", bytes, writes=False)


class Sickness(NamedTuple):
    victims: Sequence[Actor]
    injection: faults.Injection
    well: Sequence[str]
    """The endpoints that have to go on serving."""


def plan(system: System, who: str, fault: str) -> Sickness:
    """Call this under load, which shows the follower on which the others depend. Raises LaboratoryError."""
    actors, rules = system.actors(), system.rules
    members = [one for one in actors if one.role in MEMBERS]
    if who == EVERY_MEMBER:
        each = [faults.disk(rules, [one.process], DISKS[fault]) for one in members]
        return Sickness(members, _together(each), system.endpoints)
    if fault.startswith("cut-") and system.spec.transport == "direct":
        raise LaboratoryError("a partition needs TCP, and on one machine `direct` uses Unix sockets")
    victim = unwell = _find(system, actors, who)
    process = victim.process
    if fault in DISKS:
        injection = faults.disk(rules, [process, *descendants(process)], DISKS[fault])
    elif fault.startswith("stuck-"):
        name = "raft-timer" if fault == "stuck-timer" else THREADS[who]
        injection = faults.stuck(_busiest_thread(system, [process], name)[1])
    elif fault == "stopped":
        injection = faults.stopped(process)
    elif fault == "tenth-core":
        injection = throttling.starved(process, 0.1)
    elif fault == "cut-pair":
        other = _find(system, actors, "follower" if who == "leader" else "leader")
        unwell = other if who == "leader" else victim  # the leader still has its quorum
        injection = faults.partition(rules, [(process, other.process), (other.process, process)])
    else:
        # The direction is that in which the role's work arrives: members are called, and the others call.
        is_inbound = fault == "cut-one-way" and who in MEMBERS
        others = [one.process for one in actors if one != victim]
        injection = faults.partition(
            rules, [(one, process) if is_inbound else (process, one) for one in others]
        )
    return Sickness([victim, unwell], injection, [one for one in system.endpoints if one != unwell.endpoint])


@contextmanager
def _together(injections: Sequence[faults.Injection]) -> Iterator[faults.HasEffect]:
    with ExitStack() as stack:
        effects = [stack.enter_context(one) for one in injections]
        yield lambda: all(has_effect() for has_effect in effects)


def _find(system: System, actors: Sequence[Actor], who: str) -> Actor:
    able = {one.process: one for one in actors if one.role == ("follower" if who == "relay" else who)}
    if not able:
        raise LaboratoryError(f"the cluster has no {who}")
    if who == "relay":
        return able[_busiest_thread(system, list(able), "relay")[0]]
    if who == "follower":
        threads = {one: [int(name) for name in os.listdir(f"/proc/{one}/task")] for one in able}
        return able[_busiest(threads)]
    return next(iter(able.values()))


def _busiest_thread(system: System, processes: Sequence[int], name: str) -> tuple[int, int]:
    """The process and the id of the busiest thread of this name."""
    owners = {thread: one for one, thread, named in system.threads() if one in processes and named == name}
    if not owners:
        raise LaboratoryError(f"there is no thread {name!r}")
    thread = _busiest({one: [one] for one in owners}) if len(owners) > 1 else min(owners)
    return owners[thread], thread


def _busiest(groups: dict[int, list[int]]) -> int:
    """The key of the group of threads that uses the most CPU time now."""

    def nanoseconds(key: int) -> int:
        total = 0
        for thread in groups[key]:
            with suppress(FileNotFoundError, ProcessLookupError):
                total += int(Path(f"/proc/{thread}/schedstat").read_text().split()[0])
        return total

    before = {key: nanoseconds(key) for key in groups}
    time.sleep(SAMPLE_SECONDS)
    used, key = max((nanoseconds(key) - before[key], key) for key in groups)
    if not used:
        raise LaboratoryError("no process does the work of this role now")
    return key


def prepare(system: System, who: str, fault: str) -> None:
    """Store what `provoke` needs: a revision to compact, and values that are only in files."""
    with system.client() as client:
        client.put("prepared", b"")
        if fault != "hung-reads":
            return
        count = HISTORY_TAIL_BYTES_MAX // COLD_VALUE_BYTES if who == "history" else COLD_VALUES
        for number in range(count):
            client.put(f"cold/{number % COLD_VALUES}", os.urandom(COLD_VALUE_BYTES))
        if who == "history":
            for _ in range(2):  # the history seals its full tail when the next revision arrives
                client.put("prepared", b"")
                client.sql("SELECT 1", timeout=HEAL_SECONDS_MAX)
        else:
            client.sql("SELECT 1", timeout=HEAL_SECONDS_MAX)  # the history's reads would cache them too
            client._call(DEFRAGMENT)


def provoke(system: System, who: str, fault: str) -> None:
    """Send one request that needs the sick part, if the light load does not."""
    with system.client(PROVOKE_SECONDS_MAX) as client, suppress(EtcrayError):
        if fault == "hung-reads" and who == "history":
            client.sql("SELECT max(md5(value)) FROM history", timeout=PROVOKE_SECONDS_MAX)
        elif fault == "hung-reads":  # every member reads the values that a writing transaction compares
            compares = [Value(f"cold/{number}") > b"\0" for number in range(0, COLD_VALUES, 8)]
            client.txn().compare(*compares).then(Put("cold/read", b"")).commit()
        elif fault in DISKS and who == "history" and (prepared := client.get("prepared")):
            client.compact(prepared.mod_revision)  # the history syncs its tail only then
        elif fault == "stuck-thread" and who in MEMBERS:  # small entries bypass the applier's thread
            client.put("large", bytes(CACHE_BYTES // 2))
