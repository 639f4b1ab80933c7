"""Run records: one small file for each running cluster, by which the user's commands find it.

The launcher writes it, writes it again if it disappears, and removes it when the cluster stops. After a crash
it stays, is recognised by its dead process, and tells where the data is.

The directory is `$ETCRAY_RUN_DIR`, else `etcray/run-MACHINE` in `$XDG_STATE_HOME` or `~/.local/state`: that
survives a logout, and MACHINE separates hosts that share a home directory. `$XDG_RUNTIME_DIR/etcray` and
`~/.cache/etcray/run` are read as well, because earlier releases write there, and are used if the state
directory is not writable.
"""

from __future__ import annotations

import hashlib
import os
import socket
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from etcray.errors import OptionsError
from etcray.support.processes import boot_id, process_lives, wait_until_gone
from etcray.support.shell import shell_word
from etcray_storage.files.atomic import replace_file

_CHOOSE: Final = "Set ETCRAY_RUN_DIR to a writable directory: commands find the cluster by a file there"


class RunRecord(msgspec.Struct, frozen=True, kw_only=True):
    """One running or starting cluster."""

    name: str
    data_directory: str
    """The cluster's own directory: the data directory joined with the cluster's name."""
    process_id: int
    process_started: float
    """The launcher's start time, because process ids are reused."""
    is_command: bool
    """The launcher is the `etcray up` command, which stops its cluster on SIGINT. Otherwise it is a user's
    program, which etcray never signals."""
    ray_address: str = ""
    """The address is empty until Ray runs."""
    ray_directory: str = ""
    """The directory of the Ray that the launcher started; empty if it joined a running one."""
    token_path: str = ""
    """Ray's authentication token, if etcray generated one."""
    endpoints: tuple[str, ...] = ()
    """The endpoints are empty until the cluster serves."""
    cluster_id: int = 0
    """It tells this cluster from another of the same name that has taken an endpoint. 0 until it serves."""
    boot_id: str = ""
    """The kernel's boot id, because process ids and start times repeat after a reboot. Empty if unknown."""
    restored: str = ""
    """Identifies the restore that created the cluster, so that a killed program does not ask for it again."""
    version: str = ""
    """The launcher's version of etcray."""
    outlives_sigterm: bool = False
    """Only 6536c051 sets this. It stands for `is_command`, which that release then writes as false."""

    @property
    def is_from_this_boot(self) -> bool:
        return self.boot_id in ("", boot_id())

    @property
    def launcher_lives(self) -> bool:
        """Whether the process that wrote this is still running."""
        return self.is_from_this_boot and process_lives(self.process_id, self.process_started)

    def wait_for_launcher(self, seconds: float) -> bool:
        """Wait up to `seconds` for the launcher to end, and return whether it has."""
        if self.launcher_lives:
            wait_until_gone([self.process_id], seconds)
        return not self.launcher_lives

    @property
    def options(self) -> str:
        """The options of `etcray up` that select this cluster's data."""
        return f"--name {self.name} --data-dir {shell_word(str(Path(self.data_directory).parent))}"


def _directories() -> list[Path]:
    """Return the directories that may hold records, the preferred one first."""
    if chosen := os.environ.get("ETCRAY_RUN_DIR"):
        return [Path(chosen)]
    home = os.path.expanduser("~")
    own = f"etcray/run-{_machine()}"
    places = (
        (os.environ.get("XDG_STATE_HOME", ""), own),
        (home, f".local/state/{own}"),
        (os.environ.get("XDG_RUNTIME_DIR", ""), "etcray"),
        (home, ".cache/etcray/run"),
    )
    return [Path(base, below) for base, below in places if os.path.isabs(base)]


def _machine() -> str:
    identity = b""
    with suppress(OSError):
        identity = Path("/etc/machine-id").read_bytes().strip()
    return hashlib.sha256(b"etcray " + (identity or socket.gethostname().encode())).hexdigest()[:8]


def run_directory() -> Path:
    """Return the directory for new records, which is created with the first. Raises OptionsError if there is
    none."""
    directories = _directories()
    if not directories:
        raise OptionsError(f"this user has no home directory. {_CHOOSE}")
    return next(filter(_can_be_written, directories), directories[0])


def _can_be_written(directory: Path) -> bool:
    existing = next((path for path in (directory, *directory.parents) if os.path.exists(path)), directory)
    return existing.is_dir() and os.access(existing, os.W_OK | os.X_OK)


def for_owner(path: str, flags: int) -> int:
    """An opener that creates files with mode 0600."""
    return os.open(path, flags, 0o600)


def read(name: str) -> RunRecord | None:
    """The record of cluster `name`, preferring one whose launcher lives. None if there is no readable one."""
    found = [record for place in _directories() if (record := _read(place / f"{name}.json")) is not None]
    return min(found, key=lambda record: not record.launcher_lives, default=None)


def _read(path: Path) -> RunRecord | None:
    try:
        record = msgspec.json.decode(path.read_bytes(), type=RunRecord)
    except (OSError, msgspec.DecodeError):
        return None
    return msgspec.structs.replace(record, is_command=record.is_command or record.outlives_sigterm)


def read_all() -> list[RunRecord]:
    """All records, sorted by name."""
    names = {path.stem for place in _directories() if os.path.isdir(place) for path in place.glob("*.json")}
    return [record for record in map(read, sorted(names)) if record is not None]


def write(record: RunRecord, directory: Path | None = None) -> None:
    """Replace the record of its cluster atomically. Raises OptionsError if that is not possible."""
    directory = directory or run_directory()
    path = directory / f"{record.name}.json"
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if _is_foreign(path):
            raise OptionsError(f"{path} was not written by etcray: move it, or set ETCRAY_RUN_DIR")
        temporary = directory / f".{record.name}.{os.getpid()}.{threading.get_ident()}"
        content = msgspec.json.format(msgspec.json.encode(record), indent=2)
        replace_file(path, content, temporary, durable=False)
    except OSError as error:
        raise OptionsError(f"cannot write to {directory}: {error.strerror}. {_CHOOSE}") from error


def restore(record: RunRecord, directory: Path) -> None:
    """Rewrite the record if it was deleted. Errors are ignored, because the next call retries."""
    if not os.path.exists(directory / f"{record.name}.json"):
        with suppress(OptionsError):
            write(record, directory)


def _is_foreign(path: Path) -> bool:
    """Whether another program wrote the file. An empty or zeroed file is a record damaged by a power loss."""
    return path.exists() and bool(path.read_bytes().strip(b"\0")) and _read(path) is None


def remove(name: str) -> None:
    """Remove a record, if it exists. One that cannot be removed is recognised by its dead process, as after a
    crash."""
    for directory in _directories():
        with suppress(OSError):
            if not _is_foreign(path := directory / f"{name}.json"):
                path.unlink(missing_ok=True)
