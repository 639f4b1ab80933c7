"""The launcher's state on disk: `<data-dir>/<cluster name>/cluster.json`, and a lock file next to it.

The file defines the cluster: its token, its initial and current members, and the placement of each. It is
written atomically (write, sync, rename, sync the directory) before the first member starts, and again by the
supervisor on each membership change. Every member's directory has a copy. The newest copy is used on a node
that has only members, or if the file is lost or damaged. A directory with neither holds no cluster.

Stored paths are ignored, because a data directory may have been moved. The members' directories are derived
from the file's location.
"""

from __future__ import annotations

import errno
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.errors import ClusterRunningError
from etcray.protocol.history_copies import copy_number
from etcray.protocol.spec import HISTORY_NAME, NAME, ClusterSpec, derive_cluster_id, stored_history
from etcray.runtime import spec_secrets
from etcray.runtime.identity import Entry, Open, Record, decide
from etcray.runtime.run_file import for_owner
from etcray.support.shell import shell_word
from etcray_storage.errors import DataDirectoryError
from etcray_storage.files.atomic import replace_file
from etcray_storage.files.locks import open_lock_file, read_holder, record_holder, take_lock
from etcray_storage.files.syncing import fsync_path
from etcray_storage.migrations import cluster_file

FORMAT: Final = 2
"""Format 2 has retention by prefix, which an earlier release would ignore. Other files are format 1."""
FILE_NAME: Final = "cluster.json"
LOCK_NAME: Final = "launch.lock"
RESTORING: Final = ".restoring"
"""The staging directory of an unfinished restore. No member can have this name."""
ETCDS: Final = Path("member", "snap", "db")
"""The path of etcd's database within its data directory."""
ASIDE: Final = ".removed-"
"""Marks the directory name of a removed member."""
OTHER_CLUSTER: Final = f"cluster{ASIDE}"
"""Followed by a cluster ID: the directory in which that cluster's data is set aside."""
DATA_FILES: Final = (FILE_NAME, "identity.json", "log/log-*", "tables/mvcc-*", "manifest.json", "tail-*.rows")
"""Patterns of which any one marks a directory as a member's or a history's."""


class DamagedFileError(DataDirectoryError):
    """A cluster file cannot be decoded."""


class SeveralClustersError(DataDirectoryError):
    """A directory has the files of different clusters, and none supersedes the others."""


class _Version(msgspec.Struct):
    """The one field that every format has."""

    format: int


class _Content(msgspec.Struct, kw_only=True):
    format: int
    cluster: dict[str, Any]


def load(directory: Path, name: str) -> ClusterSpec | None:
    """Load the spec from the cluster's own directory (not the data directory above it), or return None.
    Raises DataDirectoryError if the contents cannot be used as cluster `name`."""
    copies = [spec for path in _copies(directory) if (spec := _read_copy(path)) is not None]
    try:
        own = read(directory)
    except DamagedFileError:
        if not copies:
            raise
        own = None
    if own is None and not copies:
        _refuse_orphans(directory)
        return None
    return _checked(
        _newest([spec for spec in (own, *copies) if spec is not None], directory), directory, name
    )


def load_copy(directory: Path, entry: str, name: str) -> ClusterSpec:
    """Like `load`, for the copy at the path of one `identity.Entry`. The result may cross Ray."""
    if (spec := read(directory / entry.removesuffix(FILE_NAME))) is None:
        raise DataDirectoryError(f"{directory / entry} has just been removed: try again")
    return spec_secrets.for_sending(_checked(spec, directory, name))


def _checked(spec: ClusterSpec, directory: Path, name: str) -> ClusterSpec:
    path = directory / FILE_NAME
    if spec.name != name:
        raise DataDirectoryError(
            f"{directory} holds cluster {spec.name!r}, not {name!r}. Directories cannot be renamed: "
            f"start it as {spec.name!r} in one of that name, or choose another --data-dir"
        )
    if spec.cluster_id != derive_cluster_id(spec.name, spec.token, spec.epoch):
        raise DataDirectoryError(
            f"{path} was changed: its cluster ID does not match its token. Restore it from a copy"
        )
    return _at_home(spec, directory)


def _newest(specs: list[ClusterSpec], directory: Path) -> ClusterSpec:
    # Copies with the same hints differ if one member's log lags, and the first of them is chosen.
    specs = sorted(specs, key=lambda spec: -spec.settings_version)
    records = [Record.of(spec) for spec in specs]
    decision = decide(Entry("", FILE_NAME, record.ids[-1], record) for record in records)
    if not isinstance(decision, Open):
        ids = ", ".join(sorted({record.ids[-1] for record in records}))
        raise SeveralClustersError(
            f"{directory} has data of different clusters: {ids}. `etcray up` lists them, and selects one "
            "with --cluster-id"
        )
    return specs[records.index(decision.cluster.record or records[0])]


def is_of_other_cluster(directory: Path, spec: ClusterSpec) -> bool:
    """Whether the file there is another cluster's. A recovery changes the cluster ID, but not the token."""
    stored = _read_copy(directory)
    return stored is not None and stored.token != spec.token


def read(directory: Path) -> ClusterSpec | None:
    """Read this directory's file only, without adjusting paths. None if there is no file. Raises
    DataDirectoryError if it is damaged."""
    path = directory / FILE_NAME
    try:
        raw = path.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise DataDirectoryError(f"cannot read {path}: {error.strerror}. Check its owner and mode") from error
    try:
        version = msgspec.json.decode(raw, type=_Version).format
        if version > FORMAT:
            raise DataDirectoryError(
                f"{path} has format {version}, this etcray knows formats up to {FORMAT}: "
                "start it with the newer version that wrote it"
            )
        fields = cluster_file.converted(msgspec.json.decode(raw, type=_Content).cluster)
        return msgspec.json.decode(msgspec.json.encode(fields), type=ClusterSpec)
    except msgspec.DecodeError as error:
        raise DamagedFileError(
            f"{path} is not a cluster file ({error}). Restore it from the copy in any member's directory, or "
            "use another --data-dir"
        ) from error


def keep_damaged(directory: Path) -> Path | None:
    """If the file is damaged, for example by an edit, save a copy and return its path. Call this before
    replacing the file. Raises DataDirectoryError."""
    try:
        read(directory)
    except DamagedFileError:
        kept = directory / f"{FILE_NAME}.damaged"
        try:
            with open(kept, "wb", opener=for_owner) as file:
                file.write((directory / FILE_NAME).read_bytes())
        except OSError as error:
            raise DataDirectoryError(f"cannot write {kept}: {error.strerror}") from error
        return kept
    return None


def _copies(directory: Path) -> list[Path]:
    """The member directories that have a copy of the file, except those of removed members."""
    return sorted(path.parent for path in directory.glob(f"*/{FILE_NAME}") if ASIDE not in path.parent.name)


def _read_copy(directory: Path) -> ClusterSpec | None:
    """Returns None for a damaged copy, because other copies can be used."""
    try:
        return read(directory)
    except DataDirectoryError:
        return None


def copy_directories(cluster_directory: Path) -> list[Path]:
    """The directories of the history's copies on this machine, oldest first."""
    found = [path for path in cluster_directory.glob(f"{HISTORY_NAME}*") if path.is_dir()]
    numbers = {path: number for path in found if (number := copy_number(path.name)) is not None}
    return sorted(numbers, key=numbers.__getitem__)


def set_aside(member_directory: Path) -> None:
    """Rename a removed member's directory, which keeps its data and frees its path."""
    if member_directory.is_dir():
        number = 1
        while (target := member_directory.with_name(f"{member_directory.name}{ASIDE}{number}")).exists():
            number += 1
        member_directory.rename(target)
        sync(member_directory.parent)


def save(directory: Path, spec: ClusterSpec) -> None:
    """Replace the file atomically and durably. Raises DataDirectoryError if it cannot be written, or is
    another cluster's."""
    path = directory / FILE_NAME
    if is_of_other_cluster(directory, spec):
        raise DataDirectoryError(
            f"refusing to overwrite {path}, which belongs to another cluster of this name"
        )
    temporary = directory / f".{FILE_NAME}.{os.getpid()}"
    version = FORMAT if stored_history(spec).retention_prefixes else 1
    raw = msgspec.json.format(msgspec.json.encode({"format": version, "cluster": spec}), indent=2)
    try:
        replace_file(path, raw + b"\n", temporary, durable=True)
    except OSError as error:
        raise DataDirectoryError(
            f"cannot write {path}: {error.strerror}. Check owner, mode and space"
        ) from error


def make_directory(directory: Path) -> None:
    """Create the cluster's directory, readable by its owner only, and check that it is writable."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise _cannot_create(directory, error.errno or errno.EIO) from error
    _check_writable(directory)


def check_available(directory: Path) -> None:
    """Raise what `make_directory` and `LaunchLock` would, without a write."""
    nearest = next(path for path in (directory, *directory.parents) if os.path.lexists(path))
    if not os.path.isdir(nearest):
        raise _cannot_create(directory, errno.EEXIST if nearest == directory else errno.ENOTDIR)
    if nearest != directory:
        if not os.access(nearest, os.W_OK | os.X_OK):
            raise _cannot_create(directory, errno.EACCES)
        return
    _check_writable(directory)
    try:
        with suppress(FileNotFoundError), open(directory / LOCK_NAME, "r+b") as lock:
            if not take_lock(lock.fileno(), shared=True):
                raise _launched_by(read_holder(lock.fileno()), directory)
    except OSError as error:
        raise _cannot_open(directory / LOCK_NAME, error) from error


def _check_writable(directory: Path) -> None:
    if not os.access(directory, os.W_OK | os.X_OK):
        raise DataDirectoryError(
            f"cannot write in {directory}. Change its owner or choose another --data-dir"
        )


def _cannot_create(directory: Path, number: int) -> DataDirectoryError:
    return DataDirectoryError(f"cannot create {directory}: {os.strerror(number)}. Choose another --data-dir")


def _cannot_open(path: Path, error: OSError) -> DataDirectoryError:
    return DataDirectoryError(f"cannot open {path}: {error.strerror}. Check its owner and mode")


def _launched_by(holder: str, directory: Path) -> ClusterRunningError:
    name = directory.name
    who = f"process {holder}"
    advice = f"`etcray status --name {name}` shows it, `etcray down --name {name}` stops it"
    if holder == str(os.getpid()):
        who = f"this program, process {holder}"
        advice = f"Cluster.connect({name!r}) connects to it, and stop() stops it"
    return ClusterRunningError(f"the cluster in {directory} is already running, launched by {who}. {advice}")


class LaunchLock:
    """Held by the launching process for as long as it manages the cluster.

    It is an flock, so the kernel releases it when the process exits. Releasing it leaves the file in place.
    """

    def __init__(self, directory: Path) -> None:
        """Raises ClusterRunningError if another process holds it."""
        path = directory / LOCK_NAME
        try:
            self._file = open_lock_file(path)
        except OSError as error:
            raise _cannot_open(path, error) from error
        if not take_lock(self._file):
            holder = read_holder(self._file)
            os.close(self._file)
            raise _launched_by(holder, directory)
        record_holder(self._file)

    @property
    def is_held(self) -> bool:
        return self._file >= 0

    def release(self) -> None:
        """Release the lock. Calling this twice is harmless."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1


def _at_home(spec: ClusterSpec, directory: Path) -> ClusterSpec:
    """Rebase the member and history directories onto `directory`. This also holds for members on other nodes,
    because the data directory has the same path on every node."""
    members = tuple(
        msgspec.structs.replace(member, data_directory=str(directory / member.name))
        for member in spec.members
    )
    history = spec.history
    if history is not None:
        history = msgspec.structs.replace(history, directory=str(directory / Path(history.directory).name))
    return msgspec.structs.replace(spec, members=members, history=history)


def _refuse_orphans(directory: Path) -> None:
    """Raise if there is member data but no cluster file, so that it is never mistaken for a new cluster."""
    if not directory.is_dir():
        return
    refuse_etcds(directory)
    orphans = sorted(path.name for path in directory.iterdir() if _has_data(path))
    if orphans:
        raise DataDirectoryError(
            f"{directory} has data ({', '.join(orphans[:3])}) but no {FILE_NAME}. "
            "Restore that file from a copy, or choose another --data-dir"
        )


def _has_data(path: Path) -> bool:
    """Whether this is, or may be, the directory of a member or of a history copy. Others, such as generated
    certificates, `lost+found` or the user's own, say nothing about an earlier cluster."""
    if not NAME.fullmatch(path.name.partition(ASIDE)[0]) or path.name.startswith(OTHER_CLUSTER):
        return False
    if not path.is_dir():
        return False
    has_default_name = re.fullmatch(rf"(member|{HISTORY_NAME})\d*", path.name)
    patterns = ("*",) if has_default_name else DATA_FILES
    return not os.access(path, os.R_OK | os.X_OK) or any(any(path.glob(one)) for one in patterns)


def refuse_etcds(directory: Path) -> None:
    """Raise if the directory holds etcd's data: the user expects those keys, not a new empty cluster."""
    if (directory / ETCDS).exists():
        raise DataDirectoryError(
            f"{directory} has the data of an etcd: choose another --data-dir, and import the data with "
            f"--from-snapshot {shell_word(directory / ETCDS)}"
        )


def sync(path: Path) -> None:
    """Make a file durable, or the creations and renames in a directory."""
    fsync_path(path)


def is_copy_of(directory: Path, other: Path, cluster_id: int) -> bool:
    """Whether `other` is a different directory on this machine that has the same cluster. If it cannot be
    read, the data counts as moved."""
    try:
        there = None if other.samefile(directory) else read(other)
    except (DataDirectoryError, OSError):
        return False
    return there is not None and there.cluster_id == cluster_id
