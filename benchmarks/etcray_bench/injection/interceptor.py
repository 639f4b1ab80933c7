"""Runs a command whose disk calls and new connections can be held up, like those of all its descendants.

    python -m etcray_bench.injection.interceptor DIRECTORY COMMAND...

The command replaces this process, under a seccomp filter that hands those system calls to a server process.
Unlike a preloaded library, that also works for Go, and unlike strace it leaves all other calls alone. The
server lets a call proceed, unless the directory has a `Rule` for the caller. It ends with the last process
that has the filter.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import json
import os
import select
import socket
import struct
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from math import ceil, inf
from pathlib import Path
from typing import Final, NamedTuple

from etcray_bench.injection import kernel

POLL_SECONDS: Final = 0.02
"""How often the server checks whether the rule that holds a call is gone."""

_NAMES: Final = ("fsync", "fdatasync", "pwrite", "pwritev", "pwritev2", "pread", "connect")
_MACHINES: Final = {
    "x86_64": (317, (74, 75, 18, 296, 328, 17, 42)),
    "aarch64": (277, (82, 83, 68, 70, 287, 67, 203)),
}
"""The number of the system call seccomp, and those of `_NAMES`."""
_LOAD: Final = 0x20
_JUMP_IF_EQUAL: Final = 0x15
_ALLOW: Final = 0x7FFF0000
_NOTIFY: Final = 0x7FC00000
_NO_NEW_PRIVILEGES: Final = 38
_SET_FILTER: Final = 1
_NEW_LISTENER: Final = 8
_WAIT_KILLABLE: Final = 32
"""Only a fatal signal interrupts a held call, as with a real disk."""
_RECEIVE: Final = 0xC0502100
_SEND: Final = 0xC0182101
_CONTINUE: Final = 1
_RWF_DSYNC: Final = 2
_NOTIFICATION: Final = struct.Struct("QI4xi12x6Q")


class Rule(NamedTuple):
    """What happens to the calls of one process. Reads and writes are those at an offset, as databases make
    them. A delay may be infinite, and ends early when the rule is removed."""

    sync_seconds: float = 0.0
    """This also applies to a write that is synced by the same call."""
    write_seconds: float = 0.0
    read_seconds: float = 0.0
    is_broken: bool = False
    """Writes and syncs fail with EIO."""
    ports: Sequence[int] = ()
    """New connections to these ports receive no packet."""


def rule_file(directory: Path, process: int) -> Path:
    return directory / f"{process}.rule"


def effect_file(directory: Path, process: int) -> Path:
    """The server creates this file when it applies the rule to a call."""
    return directory / f"{process}.effect"


def command_prefix(directory: Path) -> list[str]:
    """The words to put before a command."""
    return [sys.executable, "-m", "etcray_bench.injection.interceptor", str(directory.absolute())]


class _Server:
    def __init__(self, listener: int, directory: Path, numbers: Sequence[int]) -> None:
        self._listener, self._directory = listener, directory
        self._names = dict(zip(numbers, _NAMES, strict=True))
        self._held: dict[int, tuple[float, Path]] = {}
        """When each call is due, and its rule. A thread has at most one."""

    def run(self) -> None:
        poll = select.poll()
        poll.register(self._listener, select.POLLIN)
        while True:
            left = min((due for due, _ in self._held.values()), default=inf) - time.monotonic()
            for _, events in poll.poll(ceil(1e3 * min(max(left, 0), POLL_SECONDS)) if self._held else None):
                if events & select.POLLHUP:
                    return
                self._receive()
            for call, (due, rule) in list(self._held.items()):
                if time.monotonic() >= due or not rule.exists():
                    del self._held[call]
                    self._answer(call)

    def _receive(self) -> None:
        try:
            received = fcntl.ioctl(self._listener, _RECEIVE, bytes(_NOTIFICATION.size))
        except FileNotFoundError:  # a signal has interrupted the caller
            return
        call, thread, number, *arguments = _NOTIFICATION.unpack(received)
        with suppress(OSError):  # there is no rule, or the caller has ended
            if os.listdir(self._directory) and self._apply(call, thread, self._names[number], arguments):
                return
        self._answer(call)

    def _apply(self, call: int, thread: int, name: str, arguments: Sequence[int]) -> bool:
        """Returns False if the call may proceed now."""
        process = int(_field(f"/proc/{thread}/status", "Tgid:"))
        file = rule_file(self._directory, process)
        rule = Rule(*json.loads(file.read_bytes()))
        if name == "connect":
            if rule.ports and _port_at(process, arguments[1]) in rule.ports:
                with kernel.socket_of(process, arguments[0]) as connection:
                    kernel.drop_packets(connection)
                    if not file.exists():  # the partition has been healed meanwhile
                        kernel.accept_packets(connection)
                effect_file(self._directory, process).touch()
            return False
        if name == "pread":
            seconds, fails = rule.read_seconds, False
        else:
            seconds = rule.sync_seconds if _is_synced(process, name, arguments) else rule.write_seconds
            fails = rule.is_broken
        if not (seconds or fails):
            return False
        effect_file(self._directory, process).touch()
        if fails:
            self._answer(call, errno.EIO)
        else:
            self._held[call] = time.monotonic() + seconds, file
        return True

    def _answer(self, call: int, error: int = 0) -> None:
        with suppress(FileNotFoundError):  # the caller was killed
            fcntl.ioctl(
                self._listener, _SEND, struct.pack("QqiI", call, 0, -error, 0 if error else _CONTINUE)
            )


def _field(path: str, label: str) -> str:
    return Path(path).read_text(errors="replace").partition(label)[2].split(maxsplit=1)[0]


def _is_synced(process: int, name: str, arguments: Sequence[int]) -> bool:
    if name.endswith("sync") or (name == "pwritev2" and arguments[5] & _RWF_DSYNC):
        return True
    return bool(int(_field(f"/proc/{process}/fdinfo/{arguments[0]}", "flags:"), 8) & os.O_DSYNC)


def _port_at(process: int, address: int) -> int:
    """The port of a socket address in the process's memory; 0 if it is no IP address."""
    with open(f"/proc/{process}/mem", "rb", buffering=0) as memory:
        head = os.pread(memory.fileno(), 4, address)
    is_ip = int.from_bytes(head[:2], sys.byteorder) in (socket.AF_INET, socket.AF_INET6)
    return int.from_bytes(head[2:], "big") if is_ip else 0


def _install_filter(seccomp: int, numbers: Sequence[int]) -> int:
    """Returns the descriptor on which the calls arrive."""
    jumps = [(_JUMP_IF_EQUAL, len(numbers) - at, 0, number) for at, number in enumerate(numbers)]
    ends = [(kernel.RETURN, 0, 0, _ALLOW), (kernel.RETURN, 0, 0, _NOTIFY)]
    program = kernel.Program([(_LOAD, 0, 0, 0), *jumps, *ends])
    kernel.call("prctl", _NO_NEW_PRIVILEGES, 1, 0, 0, 0)
    return kernel.call("syscall", seccomp, _SET_FILTER, _NEW_LISTENER | _WAIT_KILLABLE, ctypes.byref(program))


def main(directory: Path, command: Sequence[str]) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    ours, servers = socket.socketpair()
    try:
        seccomp, numbers = _MACHINES[os.uname().machine]
    except KeyError as machine:
        sys.exit(f"system calls cannot be intercepted on {machine}")
    if not os.fork():
        # The server leaves the command's session and family, so that it outlives every caller.
        os.setsid()
        if not os.fork():
            ours.close()
            os.closerange(0, 2)
            for listener in socket.recv_fds(servers, 1, 1)[1]:
                _Server(listener, directory, numbers).run()
        os._exit(0)
    os.wait()
    try:
        socket.send_fds(ours, [b"."], [_install_filter(seccomp, numbers)])
    except OSError as error:
        sys.exit(f"intercepting system calls needs seccomp of Linux 5.19 or later: {error}")
    os.execvp(command[0], list(command))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
