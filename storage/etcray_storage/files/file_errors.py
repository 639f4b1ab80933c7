"""Classifies DuckDB's and the operating system's errors about a file.

DuckDB's exception types are too coarse: an IOException may be a locked file, a newer format, a truncated file
or a full disk, so the message is matched. A member with damaged files never votes again, so only proof of
damage counts as damage. Everything else is transient, or the operator can fix it.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from etcray_storage.errors import (
    DataDirectoryError,
    OperatingError,
    StorageBusyError,
    StorageCorruptError,
    StorageFatalError,
    StorageFullError,
)
from etcray_storage.files.disk_space import FULL

_DAMAGE: Final = re.compile(
    r"Corrupt(ed)? (?!temporary)"  # a checksum mismatch, or impossible content
    r"|appears to be corrupted"
    r"|Could not read enough bytes from file"  # truncated
    r"|not a valid DuckDB database file"  # a damaged header
    r"|WAL does not match database file"  # a file and a WAL of different databases,
    r"|WAL checkpoint iteration does not match"  # or of different times
)
_LOCK: Final = re.compile(r"Could not set lock on file")
_ATTACHED: Final = re.compile(r"is already attached by database")
_HOLDER: Final = re.compile(r"held in (.+? \(PID \d+\))")
_NEWER: Final = re.compile(r"newer version of DuckDB|greater than the latest version supported")
_DENIED: Final = re.compile(r"Permission denied|Operation not permitted|Read-only file system")
_TOO_MANY_FILES: Final = re.compile(r"Too many open files")
_BROKEN_DISK: Final = re.compile(r"Input/output error")


def is_full(error: BaseException) -> bool:
    """Whether the error means a full disk or an exceeded disk quota."""
    if isinstance(error, OSError) and error.errno in FULL:
        return True
    return "No space left on device" in str(error) or "Disk quota exceeded" in str(error)


def is_damage(error: BaseException) -> bool:
    """Whether the error proves that the file is damaged."""
    return _DAMAGE.search(str(error)) is not None


def is_refusal(text: str) -> bool:
    """Whether this error text means that a file was unavailable, and not damaged."""
    known = (_LOCK, _ATTACHED, _NEWER, _DENIED, _TOO_MANY_FILES)
    return any(words.search(text) for words in known) and _DAMAGE.search(text) is None


def failure(what: str, error: BaseException, otherwise: type[Exception] = StorageFatalError) -> Exception:
    """The exception for an error during the operation `what`: a full disk, damage, or else `otherwise`."""
    message = f"{what.split(chr(10))[0][:120]}: {error}"
    if is_full(error):
        return StorageFullError(f"no space left ({message})")
    return StorageCorruptError(message) if is_damage(error) else otherwise(message)


def refusal(path: Path, error: BaseException) -> OperatingError:
    """The exception for a file that does not open, with advice for the operator."""
    text = str(error)
    reason = " ".join(text.split("\n")[0].split())
    if is_full(error):
        return StorageFullError(
            f"no space left to open {path}; free some space and the member retries: {reason}"
        )
    if is_damage(error):
        return StorageCorruptError(f"{path} is damaged: {reason}")
    if _LOCK.search(text):
        found = _HOLDER.search(text)
        holder = found[1] if found else "another process"
        return StorageBusyError(f"{path} is open in {holder}: close it there, and this member goes on")
    if _ATTACHED.search(text):
        return StorageBusyError(f"{path} is still being read in this process; retrying")
    if _TOO_MANY_FILES.search(text):
        return StorageBusyError(
            f"{path} cannot be opened because there are too many open files: close some, or raise the limit "
            "(ulimit -n); retrying"
        )
    if _NEWER.search(text):
        return DataDirectoryError(
            f"{path} was written by a newer version of DuckDB: reinstall that version (the file is intact)"
        )
    if _DENIED.search(text):
        return DataDirectoryError(
            f"{path} cannot be opened ({reason}): make it readable and writable for the user of this process"
        )
    if _BROKEN_DISK.search(text):
        return DataDirectoryError(
            f"{path} cannot be read ({reason}): check the disk; if it has failed, replace this member"
        )
    return DataDirectoryError(f"{path} cannot be opened and was left unchanged: {reason}")
