"""CPU time and memory of processes. A process that has ended counts as 0."""

from __future__ import annotations

from collections.abc import Sequence

import psutil

from etcray_bench.results.records import RoleUse


def cpu_seconds(process_id: int, *, with_children: bool = False) -> float:
    """User and system time of all threads. `with_children` adds the children that ended and were reaped."""
    try:
        times = psutil.Process(process_id).cpu_times()
    except psutil.NoSuchProcess:
        return 0.0
    return times.user + times.system + (times.children_user + times.children_system if with_children else 0.0)


def private_bytes(process_id: int) -> int:
    """Resident memory without file-backed and shared pages."""
    try:
        memory = psutil.Process(process_id).memory_info()
    except psutil.NoSuchProcess:
        return 0
    return int(memory.rss - memory.shared)


def resident_bytes(process_id: int) -> int:
    """Resident memory, including shared pages."""
    try:
        return psutil.Process(process_id).memory_info().rss
    except psutil.NoSuchProcess:
        return 0


def proportional_bytes(process_id: int) -> int:
    """The proportional set size: each shared page is divided among the processes that map it."""
    try:
        return int(psutil.Process(process_id).memory_full_info().pss)
    except psutil.NoSuchProcess:
        return 0


def written_bytes(process_id: int) -> int:
    """The bytes that it has caused to be sent to a disk, in whole pages."""
    try:
        return int(psutil.Process(process_id).io_counters().write_bytes)
    except psutil.NoSuchProcess:
        return 0


def use_of(processes: Sequence[int]) -> RoleUse:
    """The total CPU time so far, and the total resident memory now, of these processes."""
    return RoleUse(
        processes=len(processes),
        cpu_seconds=sum(cpu_seconds(process_id) for process_id in processes),
        resident_bytes=sum(resident_bytes(process_id) for process_id in processes),
    )
