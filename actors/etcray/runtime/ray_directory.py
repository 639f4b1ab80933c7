"""The directory of a Ray that etcray started: its token, sockets and logs.

It is in the system's temporary directory, not in the data directory, because the path of a Unix socket may
have at most 107 bytes. Without it Ray starts no process and admits no command, so it is protected from the
programs that clean /tmp: systemd-tmpfiles skips a directory on which a process holds an flock, and the others
(tmpwatch, tmpreaper, `find -mtime`) go by timestamps, which are refreshed every hour. Each actor does the
same for its node of a joined Ray.
"""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from etcray.errors import RayError
from etcray.runtime import ray_logs
from etcray.support.periodic import Periodic
from etcray.support.processes import descendants, wait_until_gone
from etcray_storage.files.locks import take_lock

PREFIX: Final = "etcray-ray-"
OPEN_DIRECTORY: Final = "r"
"""The subdirectory that Ray is given, and makes writable for everybody."""
SOCKET_PATH_MAX: Final = 107
SESSION_PATH_LENGTH: Final = len("/session_2026-01-01_00-00-00_000000_4194304/sockets/plasma_store.12345")
PARENT_BYTES_MAX: Final = SOCKET_PATH_MAX - SESSION_PATH_LENGTH - len(f"/{PREFIX}12345678/{OPEN_DIRECTORY}")
REFRESH_SECONDS: Final = 3600.0
END_SECONDS: Final = 10.0
"""How long to wait for killed processes to exit."""

_protected: Final[dict[Path, tuple[int, Periodic, Periodic]]] = {}
"""The descriptor that holds the lock, and the threads that refresh timestamps and trim logs."""


def create() -> Path:
    """Create a directory, protected from /tmp cleaners until `remove`. Raises RayError."""
    parent = "/tmp"
    try:
        chosen = os.environ.get("ETCRAY_RAY_DIR") or tempfile.gettempdir()
        parent = parent if _why_unfit(chosen) else chosen
        directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
        protect(directory)
    except OSError as error:
        raise RayError(
            f"cannot create a directory for Ray in {parent}: {error.strerror}. Set ETCRAY_RAY_DIR to a "
            f"writable directory with a path of at most {PARENT_BYTES_MAX} bytes"
        ) from error
    return directory


def protect(directory: Path) -> None:
    """Keep /tmp cleaners away and trim the logs, until `remove`. Raises OSError."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    with suppress(OSError):  # on a file system without flock the timestamps still protect it
        take_lock(descriptor, shared=True)
    refreshing = Periodic("etcray-ray-directory", REFRESH_SECONDS, partial(_refresh, directory))
    trimming = Periodic("etcray-ray-logs", ray_logs.TRIM_SECONDS, partial(_trim_logs, directory))
    _protected[directory] = descriptor, refreshing, trimming


def protect_session(session: Path) -> None:
    """Keep /tmp cleaners away from the session directory of a joined Ray's node, while this process lives."""
    if session.parent.parent.name.startswith(PREFIX):  # an own Ray
        return
    with suppress(OSError):
        descriptor = os.open(session, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)  # closed by the exit
        Periodic("etcray-ray-session", REFRESH_SECONDS, partial(_refresh_session, session))
        take_lock(descriptor, shared=True)


def _refresh_session(session: Path) -> bool:
    """Touch the sockets and the files that tell Ray's processes their addresses."""
    for path in (session, *session.glob("*"), *session.glob("sockets/*")):
        with suppress(OSError):
            os.utime(path, follow_symlinks=False)
    return os.path.isdir(session)


def warnings() -> Iterator[str]:
    """Yield a warning if `create` will not use the directory that the user chose."""
    chosen = os.environ.get("ETCRAY_RAY_DIR")
    if chosen and (reason := _why_unfit(chosen)):
        yield f"warning: using /tmp instead of ETCRAY_RAY_DIR={chosen}, which {reason}"


def _why_unfit(parent: str) -> str:
    path = Path(parent).absolute()
    if len(os.fsencode(path)) > PARENT_BYTES_MAX:
        return f"is too long for Ray's sockets (at most {PARENT_BYTES_MAX} bytes)"
    runtime = os.environ.get("XDG_RUNTIME_DIR")
    if runtime and Path(runtime).parent == Path("/run/user") and path.is_relative_to(runtime):
        return "is removed at logout"
    return ""


def _refresh(directory: Path) -> bool:
    """Touch everything except log files, which may expire. Returns False if the directory is gone."""
    for folder, _, files in os.walk(directory):
        is_logs = "logs" in Path(folder).relative_to(directory).parts
        for name in (".", *(() if is_logs else files)):
            with suppress(OSError):
                os.utime(os.path.join(folder, name), follow_symlinks=False)
    return os.path.isdir(directory)


def _trim_logs(directory: Path) -> bool:
    session = directory / OPEN_DIRECTORY / "session_latest"
    ray_logs.trim(session, lambda: [os.getpid(), *processes_of(str(directory))])
    return os.path.isdir(directory)


def write_token(directory: Path) -> Path:
    """A new authentication token for Ray, readable by this user only."""
    path = directory / "auth_token"
    path.touch(mode=0o600)
    path.write_text(secrets.token_hex(32))
    return path


def processes_of(directory: str) -> list[int]:
    """The processes of the Ray in `directory`: descendants of this process with the directory on their
    command line, and workers whose standard error is a file in it, even if their raylet is dead."""
    below = set(descendants(os.getpid()))
    inside = os.path.realpath(directory) + os.sep
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        process_id = int(process.name)
        with suppress(OSError):
            is_child = process_id in below and os.fsencode(directory) in (process / "cmdline").read_bytes()
            if is_child or str((process / "fd" / "2").readlink()).startswith(inside):
                found.append(process_id)
    return found


def processes_named(directory: str, names: Sequence[str]) -> tuple[tuple[str, int], ...]:
    """The name and id of each process in `processes_of` that runs one of these programs, in `names` order."""
    found = []
    for process_id in processes_of(directory):
        with suppress(OSError):
            program = Path(f"/proc/{process_id}/cmdline").read_bytes().partition(b"\0")[0]
            found.append((os.path.basename(os.fsdecode(program)), process_id))
    return tuple(one for name in names for one in found if one[0] == name)


def end_processes(directory: str) -> None:
    """Kill the remaining processes of the Ray in `directory`, and wait for them to exit."""
    left = processes_of(directory)
    for process_id in left:
        with suppress(OSError):
            os.kill(process_id, signal.SIGKILL)
    wait_until_gone(left, END_SECONDS)


def remove(directory: str) -> None:
    """Remove a directory, but only one that `create` made, in this process or in one that has exited."""
    path = Path(directory)
    if path in _protected:
        descriptor, refreshing, trimming = _protected.pop(path)
        refreshing.stop()
        trimming.stop()
        os.close(descriptor)
    if path.name.startswith(PREFIX):
        shutil.rmtree(path, ignore_errors=True)
