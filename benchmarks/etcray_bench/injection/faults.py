"""The faults. A `directory` is that of the `interceptor` under which the processes were started."""

from __future__ import annotations

import json
import os
import signal
import socket
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, suppress
from math import inf
from pathlib import Path
from typing import Final

import psutil

from etcray_bench.errors import LaboratoryError
from etcray_bench.etcd import stands_still
from etcray_bench.injection import kernel
from etcray_bench.injection.interceptor import POLL_SECONDS, Rule, effect_file, rule_file

HasEffect = Callable[[], bool]
Injection = AbstractContextManager[HasEffect]

HUNG_WRITES: Final = Rule(sync_seconds=inf, write_seconds=inf)
HUNG_READS: Final = Rule(read_seconds=inf)
BROKEN: Final = Rule(is_broken=True)

_PTRACE_SEIZE: Final = 0x4206
_PTRACE_INTERRUPT: Final = 0x4207


def disk(directory: Path, processes: Iterable[int], rule: Rule) -> Injection:
    """It has an effect once it has delayed or failed a call."""
    return _ruled(directory, dict.fromkeys(processes, rule))


@contextmanager
def _ruled(directory: Path, rules: Mapping[int, Rule]) -> Iterator[HasEffect]:
    try:
        for process, rule in rules.items():
            effect_file(directory, process).unlink(missing_ok=True)
            (draft := directory / f"{process}.draft").write_text(json.dumps(rule))
            draft.replace(rule_file(directory, process))
        yield lambda: any(effect_file(directory, process).exists() for process in rules)
    finally:
        for process in rules:
            rule_file(directory, process).unlink(missing_ok=True)
            effect_file(directory, process).unlink(missing_ok=True)


@contextmanager
def stopped(process: int) -> Iterator[HasEffect]:
    if process <= 0:
        raise ValueError(f"{process} is no process id: it would stop a whole group")
    try:
        with suppress(ProcessLookupError):
            os.kill(process, signal.SIGSTOP)
        yield lambda: stands_still(process)
    finally:
        with suppress(ProcessLookupError):
            os.kill(process, signal.SIGCONT)


@contextmanager
def stuck(thread: int) -> Iterator[HasEffect]:
    """Stop one thread wherever it is, as a debugger does. It keeps its locks. Raises LaboratoryError."""
    attached: Future[None] = Future()
    has_stopped, is_over = threading.Event(), threading.Event()

    def trace() -> None:
        """The kernel resumes the thread when its tracer ends."""
        try:
            kernel.call("ptrace", _PTRACE_SEIZE, thread, 0, 0)
            kernel.call("ptrace", _PTRACE_INTERRUPT, thread, 0, 0)
        except OSError as error:
            attached.set_exception(LaboratoryError(f"thread {thread} cannot be stopped: {error}"))
            return
        attached.set_result(None)
        while not is_over.wait(POLL_SECONDS):
            found, status = os.waitpid(thread, os.WNOHANG)
            if found and not os.WIFSTOPPED(status):  # a killed process lingers until its tracer has waited
                return
            if found:
                has_stopped.set()

    tracer = threading.Thread(target=trace, name="tracer", daemon=True)
    tracer.start()
    try:
        attached.result()
        yield has_stopped.is_set
    finally:
        is_over.set()
        tracer.join()


@contextmanager
def partition(directory: Path, links: Collection[tuple[int, int]]) -> Iterator[HasEffect]:
    """For each pair of processes, drop all packets of the TCP connections that the first has opened, or will
    open, to the second. It has an effect once a packet is dropped. Raises LaboratoryError."""
    processes = {process for link in links for process in link}
    listening = {one: [port for _, port, peer in _sockets(one) if not peer] for one in processes}
    blocked: dict[int, list[int]] = {}
    for caller, callee in links:
        blocked.setdefault(caller, []).extend(listening[callee])
    cut: set[tuple[int, int]] = set()

    def ends() -> Iterator[socket.socket]:
        return (end for one in processes for end, port, peer in _sockets(one) if (port, peer) in cut)

    try:
        with _ruled(directory, {one: Rule(ports=ports) for one, ports in blocked.items()}) as has_blocked:
            for caller, ports in blocked.items():
                cut |= {(port, peer) for _, port, peer in _sockets(caller) if peer in ports}
            cut |= {(peer, port) for port, peer in cut}
            before = 0
            for end in ends():
                before += kernel.dropped_packets(end)
                kernel.drop_packets(end)
            yield lambda: has_blocked() or sum(map(kernel.dropped_packets, ends())) > before
    finally:
        for process in processes:
            for end, _, _ in _sockets(process):
                with suppress(FileNotFoundError):
                    kernel.accept_packets(end)


def _sockets(process: int) -> Iterator[tuple[socket.socket, int, int]]:
    """Yield each TCP socket of the process with its port and its peer's port, which is 0 for a listener. The
    socket is a duplicate, which is closed before the next one is yielded."""
    try:
        found = psutil.Process(process).net_connections("tcp")
    except psutil.NoSuchProcess:
        return
    for one in found:
        try:
            end = kernel.socket_of(process, one.fd)
        except PermissionError as error:
            raise LaboratoryError(f"a partition needs the permission to trace processes: {error}") from error
        except OSError:  # it has been closed meanwhile
            continue
        with end:
            yield end, one.laddr.port, one.raddr.port if one.raddr else 0
