"""Lists, sets aside and deletes the contents of a cluster's directory on all nodes.

Only entries that identify their cluster are touched: `cluster.json`, and directories with a member's
`identity.json` or a history's `manifest.json`. Data of another cluster is set aside in `cluster.removed-ID/`,
from where `--cluster-id` brings it back.

The functions that run on nodes are closures without globals. Ray sends those by value, so they also work on a
node that has no etcray, or another version of it. Only reading a revision needs etcray there.
None of them returns a token or a key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from etcray.runtime import ray_runtime
from etcray.runtime.identity import Entry, Found, Record
from etcray.runtime.state_file import OTHER_CLUSTER
from etcray.support.quantities import show_time
from etcray_storage.errors import DataDirectoryError

ANSWER_SECONDS: Final = 60.0
"""How long a node may take, including the start of a Ray worker."""
HERE: Final = ""
"""Stands for the node of this process, which needs no Ray."""

OWN_FOLDERS: Final = r"log|tables|incoming|outgoing|backups|parts|requests|spill|spill/\d+"
"""Folders in a member's or history's directory, which may also hold files of the user."""
OWN_PATHS: Final = "|".join(
    (
        r"(identity\.json|purge\.json|QUARANTINE|log/tip)(\.tmp)?|LOCK|BALLAST|last-failure\.txt",
        r"cluster\.json(\.damaged)?|\.cluster\.json\.\d+|(events|leader|attempts)\.log(\.\d+)?",
        r"log/(room(-[23])?|log-\d{12}\.journal|(log-\d{12}|spare)\.duckdb(\.(wal|checkpoint|recovery|tmp))*)",
        r"tables/mvcc-(\d{8}\.duckdb|[a-z]+\.(building|work))(\.(wal|checkpoint|recovery|tmp))*",
        r"incoming/incoming-[0-9a-f]+\.part|(outgoing|backups)/snapshot-\d+-\d+\.tar|backups/db",
        r"(outgoing|backups)/mvcc-[a-z]+\.work",
        r"etcray-heartbeat\.json(\.new)?",
        r"(manifest|prunings|backups)\.json(\.new)?|tail-\d{8}\.rows|backup-staging-[0-9a-f]{8}",
        r"parts/\d{8}-((\d+|base)-\d+\.(parquet|new)|\d+\.keys)|spill/\d+/duckdb_temp_[^/]*",
        r"requests/(tail\.(arrow|new)|\d{10}\.(parquet|new))",
    )
)
"""The paths that etcray and DuckDB write. Nothing else is deleted; a folder that matches is deleted whole."""
KEPT_LISTED_MAX: Final = 20

Nodes = Mapping[str, str]
"""The name of each machine, by the ID of one of its Ray nodes or by `HERE`."""


class Inventory(NamedTuple):
    entries: list[Entry]
    unanswered: dict[str, str]
    """Why a node could not be read, by node."""


def machines(nodes: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Build `Nodes` from Ray's node descriptions, of which the first must be this process's node. If there
    are none, the result is this machine alone."""
    first: dict[tuple[str, str, str], str] = {}
    for node in nodes:
        machine = node["NodeManagerHostname"], node["NodeManagerAddress"], node.get("NodeName", "")
        first.setdefault(machine, node["NodeID"] if first else HERE)
    return {node: f"{host} ({address})" for (host, address, _), node in first.items()} or {
        HERE: "this machine"
    }


def take(directory: Path, nodes: Iterable[str]) -> Inventory:
    found = Inventory([], {})
    for node, answer in run(scanner(), {node: (str(directory),) for node in nodes}).items():
        if isinstance(answer, Exception):
            found.unanswered[node] = _problem(answer)
            continue
        rows, problem = answer
        if problem:
            found.unanswered[node] = problem
        found.entries.extend(entries_of(node, rows))
    return found


def entries_of(node: str, rows: Iterable[tuple[Any, ...]]) -> list[Entry]:
    """Convert the rows that `scanner` found on a node."""
    return [
        Entry(node, path, cluster_id, record and Record(*record), written_ms, ".removed-" in path)
        for path, cluster_id, record, written_ms in rows
    ]


def set_aside(directory: Path, cluster: Found, nodes: Nodes) -> None:
    """Raises DataDirectoryError, also if one of its members still runs."""
    target = f"{OTHER_CLUSTER}{cluster.cluster_id}"
    moves = [(one, f"{target}/{one.path}") for one in cluster.entries if "/" not in one.path]
    _change(directory, moves, nodes)


def bring_back(directory: Path, cluster: Found, nodes: Nodes) -> None:
    """Undoes `set_aside`. Raises DataDirectoryError."""
    moves = [(one, one.path.partition("/")[2]) for one in cluster.entries if "/" in one.path]
    _change(directory, moves, nodes)


def delete(directory: Path, entries: Iterable[Entry], nodes: Nodes) -> list[str]:
    """Returns the paths in these directories that were kept, because etcray did not write them.

    Raises DataDirectoryError. Nothing is deleted if one of the directories is in use."""
    return _change(directory, [(entry, None) for entry in entries], nodes)


def delete_remains(directory: Path, nodes: Nodes) -> None:
    """Remove etcray's logs, generated certificates and lock, and then the directory if it is empty. Call it
    once no cluster has data there. Raises DataDirectoryError."""

    def sweep(directory: str) -> None:
        import contextlib
        import pathlib
        import re

        root = pathlib.Path(directory)
        own = r"(up|supervisor|gateway(\d+|-[0-9a-f.:]+))\.log(\.\d+)?|launch\.lock|cluster\.json\.damaged"
        files = [path for path in root.glob("*") if re.fullmatch(own, path.name)]
        if (root / ".tls/names").is_file():  # written before the certificate, and only by etcray
            files += [root / ".tls" / name for name in ("cert.pem", "key.pem", "names")]
        for path in files:
            path.unlink(missing_ok=True)
        for path in (root / ".tls", root):
            with contextlib.suppress(OSError):
                path.rmdir()

    _check(run(sweep, {node: (str(directory),) for node in nodes}), nodes)


def describe(directory: Path, clusters: Sequence[Found], nodes: Nodes) -> list[str]:
    """One line for each cluster, with its hosts, revision and last write."""
    lines = []
    for cluster in clusters:
        paths: dict[str, list[str]] = {}
        for entry in cluster.entries:
            paths.setdefault(entry.node, []).append(str(directory / entry.path))
        answers = run(_revision_reader(), {node: (one,) for node, one in paths.items()}).values()
        revision = max((one for one in answers if isinstance(one, int)), default=0)
        facts = [
            f"cluster {cluster.cluster_id} on {', '.join(nodes[node] for node in paths)}",
            f"revision {revision:,} or later" if revision else "revision unknown",
            f"last write {show_time(max(entry.written_ms for entry in cluster.entries))}",
            "set aside" if cluster.is_set_aside else "",
            "no cluster.json" if cluster.record is None else "",
        ]
        lines.append("; ".join(filter(None, facts)))
    return lines


def run(function: Callable[..., Any], arguments: Mapping[str, tuple[Any, ...]]) -> dict[str, Any]:
    """The result or the exception of each node."""
    tasks = {
        node: ray_runtime.run_on(node, function, *one) for node, one in arguments.items() if node != HERE
    }
    answers: dict[str, Any] = dict.fromkeys(arguments, TimeoutError(f"no answer in {ANSWER_SECONDS:.0f} s"))
    if HERE in arguments:
        try:
            answers[HERE] = function(*arguments[HERE])
        except OSError as error:
            answers[HERE] = error
    return answers | (ray_runtime.outcomes(tasks, ANSWER_SECONDS) if tasks else {})


def _problem(error: Exception) -> str:
    return (str(error).strip() or type(error).__name__).splitlines()[-1]


def _check(answers: Mapping[str, Any], nodes: Nodes) -> None:
    for node, answer in answers.items():
        if isinstance(answer, Exception):
            raise DataDirectoryError(f"on {nodes[node]}: {_problem(answer)}")


def _change(directory: Path, moves: Sequence[tuple[Entry, str | None]], nodes: Nodes) -> list[str]:
    """Checks all nodes, then changes one at a time, because they may share a file system."""
    by_node: dict[str, list[tuple[str, str | None]]] = {}
    # Entries with a record go last, so that an interrupted change leaves the cluster recognisable.
    for entry, target in sorted(moves, key=lambda move: move[0].record is not None):
        by_node.setdefault(entry.node, []).append((entry.path, target))
    _check(run(_mover(), {node: (str(directory), own, True) for node, own in by_node.items()}), nodes)
    kept = []
    for node, own in by_node.items():
        _check(answers := run(_mover(), {node: (str(directory), own, False)}), nodes)
        kept += [f"{path} on {nodes[node]}" for path in answers[node]]
    return kept


def _mover() -> Callable[[str, list[tuple[str, str | None]], bool], list[str]]:
    own_paths, own_folders, kept_max = OWN_PATHS, OWN_FOLDERS, KEPT_LISTED_MAX

    def move(directory: str, moves: list[tuple[str, str | None]], is_dry_run: bool) -> list[str]:
        """A target of None deletes. Returns the first foreign paths that were kept."""
        import contextlib
        import fcntl
        import os
        import pathlib
        import re
        import shutil

        root, kept = pathlib.Path(directory), []

        def empty(folder: pathlib.Path, prefix: str) -> None:
            # Files that identify the cluster go last, so that a deletion can be resumed.
            last = ("cluster.json", "identity.json", "manifest.json")
            for part in sorted(folder.iterdir(), key=lambda one: (one.name in last, one)):
                if re.fullmatch(own_paths, prefix + part.name):
                    shutil.rmtree(part) if part.is_dir() and not part.is_symlink() else part.unlink()
                elif re.fullmatch(own_folders, prefix + part.name) and part.is_dir():
                    empty(part, f"{prefix}{part.name}/")
                else:
                    kept.append(str(part))
            with contextlib.suppress(OSError):  # not empty, a mount point, or a symbolic link
                folder.rmdir()

        for name, target in moves:
            path = root / name
            if not path.exists():
                continue
            with contextlib.ExitStack() as held:
                if (path / "LOCK").exists():
                    # On NFS, an exclusive lock needs a file that is open for writing.
                    lock = held.enter_context(open(path / "LOCK", "r+b"))
                    try:
                        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    except BlockingIOError:
                        raise OSError(f"{path} is in use: stop its cluster first") from None
                if is_dry_run:
                    continue
                if target is not None:
                    new, number = root / target, 0
                    while new.exists():  # keep both
                        new = root / f"{target}.removed-{(number := number + 1)}"
                    new.parent.mkdir(mode=0o700, exist_ok=True)
                    path.rename(new)
                elif path.is_dir():
                    empty(path, "")
                    held.close()  # NFS keeps a deleted file under another name while it is open
                    with contextlib.suppress(OSError):
                        path.rmdir()
                else:
                    path.unlink()
            for parent in {root, path.parent, (root / (target or name)).parent}:
                descriptor = os.open(parent, os.O_RDONLY)
                try:
                    os.fsync(descriptor)
                finally:
                    os.close(descriptor)
            if path.parent != root and not any(path.parent.iterdir()):
                path.parent.rmdir()
        return kept[:kept_max]

    return move


def scanner() -> Callable[[str], tuple[list[tuple[Any, ...]], str]]:
    """A function that lists a cluster's directory on a node; see `entries_of`."""

    def scan(directory: str) -> tuple[list[tuple[Any, ...]], str]:
        """The fields of each `Entry`, and what could not be read."""
        import contextlib
        import hashlib
        import json
        import os
        import pathlib

        unreadable = OSError, ValueError, KeyError, TypeError

        def record_in(file: pathlib.Path) -> tuple[Any, ...] | None:
            with contextlib.suppress(*unreadable):
                spec = json.loads(file.read_bytes())["cluster"]
                base = f"cluster/{spec['name']}/{spec['token']}"  # as `derive_cluster_id`
                texts = [base, *(f"{base}/{epoch + 1}" for epoch in range(spec.get("epoch", 0)))]
                hashes = [int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big") for text in texts]
                ancestors = tuple(one["cluster_id"] for one in spec.get("ancestors", ()))
                return tuple(f"{one >> 1 or 1:x}" for one in hashes), spec.get("version", 0), ancestors
            return None

        def owner_of(path: pathlib.Path) -> str:
            for name in ("identity.json", "manifest.json"):
                with contextlib.suppress(*unreadable):  # a manifest ends with a checksum
                    return str(json.JSONDecoder().raw_decode((path / name).read_text())[0]["cluster_id"])
            return ""

        root, rows, problem = pathlib.Path(directory), [], ""
        if not os.path.isdir(root):
            return [], ""
        for top in sorted(root.iterdir()):
            for path in sorted(top.iterdir()) if top.name.startswith("cluster.removed-") else [top]:
                is_file = path.name == "cluster.json" or path.name.startswith("cluster.json.removed-")
                record = record_in(path if is_file else path / "cluster.json")
                if cluster_id := owner_of(path) or (record[0][-1] if record else ""):
                    times = [0]
                    for file in [*path.glob("log/*")] or [path]:
                        with contextlib.suppress(OSError):
                            times.append(file.stat().st_mtime_ns // 1_000_000)
                    rows.append((str(path.relative_to(root)), cluster_id, record, max(times)))
                elif is_file or os.path.exists(path / "identity.json"):
                    problem = f"{path} is damaged or unreadable"
        return rows, problem

    return scan


def _revision_reader() -> Callable[[list[str]], int]:
    def read(paths: list[str]) -> int:
        """The highest revision in the members' tables, or 0. Their logs may have later ones."""
        import pathlib

        from etcray_storage.recovery.lost_quorum import stored_revision

        return max(stored_revision(pathlib.Path(path)) for path in paths)

    return read
