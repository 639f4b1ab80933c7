"""The operating system's restrictions on a worker, applied before it sees any SQL.

Each piece holds on its own, whatever happens inside DuckDB or Python:

- *Landlock* (Linux 5.13 and later): only the parts can be opened, and only for reading, and what the kernel
  tells in /proc and /sys, because DuckDB looks for its memory there whenever an instance begins. (Of other
  processes, Landlock hides what is more than their names.) No other file, no program to execute, no TCP
  connection (6.7), no signal to a process outside (6.12).
  The one exception is the worker's own spill directory, in which it can make and remove plain files.
- *Limits*: no file can grow beyond the spill limit, few files are open at once, no core dumps, and a bound on
  the address space, which also catches what DuckDB does not count as its memory.
- *No privileges*: no capabilities, so that a file's mode holds for root as well, and none can be gained.
- *Its life*: the worker is killed with its parent, and is the first that the kernel takes when memory runs
  out.

Landlock, capabilities and privileges belong to a thread and are inherited by the ones it starts. So the
caller must have no other thread when it calls `confine`: such a thread would not be confined.
"""

from __future__ import annotations

import ctypes
import os
import resource
from contextlib import suppress
from ctypes import byref, c_int, c_long, c_uint32, c_uint64
from pathlib import Path
from typing import Final

from etcray_storage.protocol.limits import MIB

HISTORY_QUERY_FILES_MAX: Final = 256
"""Files that a worker may have open at once."""


_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NO_NEW_PRIVS: Final = 38
_SIGKILL: Final = 9

_SYS_LANDLOCK_CREATE_RULESET: Final = 444
_SYS_LANDLOCK_ADD_RULE: Final = 445
_SYS_LANDLOCK_RESTRICT_SELF: Final = 446
_LANDLOCK_CREATE_RULESET_VERSION: Final = 1
_LANDLOCK_RULE_PATH_BENEATH: Final = 1
_READ_FILE: Final = 1 << 2
_READ_DIR: Final = 1 << 3
_SPILL_RIGHTS: Final = 1 << 1 | _READ_FILE | _READ_DIR | 1 << 5 | 1 << 8 | 1 << 14
"""Beyond reading, a worker may write, remove, create and truncate plain files in its spill directory."""
_FILE_RIGHTS_BY_VERSION: Final = {1: 13, 2: 14, 3: 15, 4: 15, 5: 16}
"""The number of access rights by Landlock version; later versions have as many as the last."""
_TCP_RIGHTS: Final = 0b11
_SCOPES: Final = 0b11
_KERNEL: Final = (Path("/proc"), Path("/sys"))

_LINUX_CAPABILITY_VERSION_3: Final = 0x20080522


class _Ruleset(ctypes.Structure):
    _fields_ = (("files", c_uint64), ("network", c_uint64), ("scoped", c_uint64))


class _PathBeneath(ctypes.Structure):
    _pack_ = 1
    _layout_ = "ms"  # what `_pack_` implies; from Python 3.14 on it has to be stated
    _fields_ = (("allowed", c_uint64), ("parent", c_int))


class _CapabilityHeader(ctypes.Structure):
    _fields_ = (("version", c_uint32), ("pid", c_int))


class _CapabilityData(ctypes.Structure):
    _fields_ = (("effective", c_uint32), ("permitted", c_uint32), ("inheritable", c_uint32))


def confine(
    readable: Path, address_space_mib: int, *also: Path, spill: Path | None = None, spill_bytes: int = 0
) -> None:
    """Confine this process irreversibly. Only files in `readable` and in the existing paths of `also` can
    still be opened.

    Raises OSError if the system refuses a call that it should grant. A kernel without Landlock is not an
    error: the other layers remain.
    """
    threads = len(os.listdir("/proc/self/task"))
    assert threads == 1, f"{threads} threads: what is given up here holds only for the one that gives it up"
    libc = ctypes.CDLL(None, use_errno=True)
    with suppress(OSError):  # may be forbidden in a container, and is only a preference
        Path("/proc/self/oom_score_adj").write_text("1000")
    end_with_parent()
    limit_resources(address_space_mib, spill_bytes)
    _check(libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "prctl(PR_SET_NO_NEW_PRIVS)")
    restrict_files(libc, readable, *(path for path in also if path.is_dir()), spill=spill)
    drop_capabilities(libc)


def end_with_parent() -> None:
    """Have the kernel kill this process when the thread that started it ends."""
    libc = ctypes.CDLL(None, use_errno=True)
    _check(libc.prctl(_PR_SET_PDEATHSIG, _SIGKILL, 0, 0, 0), "prctl(PR_SET_PDEATHSIG)")


def limit_resources(address_space_mib: int, file_bytes: int = 0) -> None:
    """The address space is bounded relative to what is mapped now, which is mostly libraries."""
    mapped = int(Path("/proc/self/statm").read_text().split()[0]) * os.sysconf("SC_PAGE_SIZE")
    limits = {
        resource.RLIMIT_FSIZE: file_bytes,
        resource.RLIMIT_CORE: 0,
        resource.RLIMIT_NOFILE: HISTORY_QUERY_FILES_MAX,
        resource.RLIMIT_AS: mapped + address_space_mib * MIB,
    }
    for kind, limit in limits.items():
        resource.setrlimit(kind, (limit, limit))


def restrict_files(libc: ctypes.CDLL, *readable: Path, spill: Path | None = None) -> bool:
    """Apply Landlock. False if the kernel lacks it."""
    syscall = libc.syscall
    syscall.restype = c_long
    version = syscall(
        c_long(_SYS_LANDLOCK_CREATE_RULESET), None, c_long(0), c_long(_LANDLOCK_CREATE_RULESET_VERSION)
    )
    if version < 1:
        return False
    files = (1 << _FILE_RIGHTS_BY_VERSION.get(version, 16)) - 1
    ruleset = _Ruleset(files, _TCP_RIGHTS if version >= 4 else 0, _SCOPES if version >= 6 else 0)
    size = 24 if version >= 6 else 16 if version >= 4 else 8
    rules = syscall(c_long(_SYS_LANDLOCK_CREATE_RULESET), byref(ruleset), c_long(size), c_long(0))
    _check(rules, "landlock_create_ruleset")
    try:
        for path in readable:
            _allow(libc, rules, path, _READ_FILE | _READ_DIR)
        if spill is not None:
            _allow(libc, rules, spill, _SPILL_RIGHTS & files)
        for path in _KERNEL:
            _allow(libc, rules, path, _READ_FILE)
        _check(
            syscall(c_long(_SYS_LANDLOCK_RESTRICT_SELF), c_long(rules), c_long(0)), "landlock_restrict_self"
        )
    finally:
        os.close(rules)
    return True


def _allow(libc: ctypes.CDLL, rules: int, path: Path, rights: int) -> None:
    parent = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        rule = _PathBeneath(rights, parent)
        call, kind = c_long(_SYS_LANDLOCK_ADD_RULE), c_long(_LANDLOCK_RULE_PATH_BENEATH)
        _check(libc.syscall(call, c_long(rules), kind, byref(rule), c_long(0)), "landlock_add_rule")
    finally:
        os.close(parent)


def drop_capabilities(libc: ctypes.CDLL) -> None:
    """Drop all capabilities. Only root has any."""
    header = _CapabilityHeader(_LINUX_CAPABILITY_VERSION_3, 0)
    nothing = (_CapabilityData * 2)()
    _check(libc.capset(byref(header), byref(nothing)), "capset")


def _check(result: int, call: str) -> None:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{call}: {os.strerror(number)}")
