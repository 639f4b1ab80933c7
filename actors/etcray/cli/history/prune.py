"""`etcray history prune`: free disk space by dropping old revisions, whether or not the history runs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from etcray.cli.options import DEFAULT_DATA_DIR, Running
from etcray.cluster import Cluster
from etcray.errors import ClusterNotFoundError, CommandFailedError, OptionsError
from etcray.protocol.history import (
    SILENT_SECONDS,
    PruneReply,
    SyncReply,
    decode_prune_reply,
    decode_sync_reply,
)
from etcray.protocol.spec import HISTORY_NAME, ClusterSpec, history_actor_name
from etcray.protocol.status import ClusterStatus, HistoryReport
from etcray.runtime import ray_runtime, state_file
from etcray.runtime.state_file import copy_directories
from etcray.support.job_paths import to_read
from etcray.support.quantities import parse_bytes, show_size


def prune(keep: str | None, everything: bool, data_dir: str, at: Running) -> None:
    """Raises OptionsError, CommandFailedError or DataDirectoryError."""
    if everything == (keep is not None):
        raise OptionsError("give either --keep SIZE or --all")
    keep_bytes = None if keep is None else parse_bytes(keep)
    answer, others, running = None, [], None
    with suppress(ClusterNotFoundError), at.connected() as cluster:
        check_data_directory(running := cluster.status(), data_dir)
        answer = ask_history(cluster, "prune", keep_bytes)
        if answer is not None and not decode_prune_reply(answer).problem:
            others = [line for copy, synced in sync_copies(cluster) for line in _of_copy(copy, synced)]
    if answer is None:
        reply = _in_directory(keep_bytes, to_read(data_dir), at.name, running)
    else:
        reply = decode_prune_reply(answer)
    if reply.problem:
        raise CommandFailedError(reply.problem)
    at.answer(msgspec.to_builtins(reply), [*_lines(reply, keep_bytes), *others])


def check_data_directory(running: ClusterStatus, data_dir: str) -> None:
    """Raises OptionsError if the user chose a data directory, and the running cluster has another."""
    if data_dir == DEFAULT_DATA_DIR:
        return
    used = Path(running.members[0].data_directory).parent
    if used.resolve() != (chosen := to_read(data_dir) / running.name).resolve():
        raise OptionsError(
            f"nothing was changed: the running cluster {running.name!r} has its data in {used}, not in "
            f"{chosen}. Leave out --data-dir to choose the running cluster, or stop it to choose the other"
        )


def ask_history(cluster: Cluster, method: str, argument: object) -> bytes | None:
    """Call the active copy. None if none is running."""
    report = cluster.status().history
    history = report and ray_runtime.find_actor(history_actor_name(cluster.name, report.name))
    if report is None or report.phase != "serving" or history is None:
        return None
    answer: bytes | None = ray_runtime.answer_of(getattr(history, method).remote(argument))
    if answer is None:
        raise CommandFailedError("the history stopped before it had finished. Try again in a moment")
    return answer


def sync_copies(cluster: Cluster) -> list[tuple[HistoryReport, SyncReply]]:
    """Have every copy of the history repeat the erasures and prunings of the others. Returns each copy with
    its reply, or an empty list if there is only one copy."""
    status = cluster.status()
    copies = [*status.histories, *status.lost_histories]
    return [(copy, _sync(cluster.name, copy)) for copy in copies] if len(copies) > 1 else []


def _sync(cluster: str, copy: HistoryReport) -> SyncReply:
    is_running = copy.phase == "serving" and copy.silent_seconds < SILENT_SECONDS
    handle = ray_runtime.find_actor(history_actor_name(cluster, copy.name)) if is_running else None
    answer = None if handle is None else ray_runtime.answer_of(handle.sync.remote())
    return SyncReply(problem="it is not running") if answer is None else decode_sync_reply(answer)


def _of_copy(copy: HistoryReport, synced: SyncReply) -> Iterator[str]:
    if synced.problem:
        yield f"{copy.name} on {copy.node} is pruned later: {synced.problem}"


def _in_directory(
    keep_bytes: int | None, data_dir: Path, name: str, running: ClusterStatus | None
) -> PruneReply:
    """Prune a stopped history on disk. The store's lock refuses if a history actor has the directory open."""
    from etcray.history.maintenance.pruning import prune_directory

    directories, spec = stopped_history(data_dir, name, running)
    replies = [prune_directory(directory, f"{spec.cluster_id:x}", keep_bytes) for directory in directories]
    return next((reply for reply in replies if reply.problem), replies[0])


def stopped_history(
    data_dir: Path, name: str, running: ClusterStatus | None
) -> tuple[list[Path], ClusterSpec]:
    """The directories of the history's copies on this machine, and the cluster's spec. Raises
    CommandFailedError if there is no such directory or no spec, or if they are not those of the cluster that
    is `running` under this name."""
    directory = data_dir / name
    found = copy_directories(directory)
    spec = state_file.load(directory, name) if found else None
    names = {copy.name for copy in spec.history_copies} if spec is not None else set()
    found = [path for path in found if path.name in (names or {HISTORY_NAME})]
    if spec is None or not found:
        raise CommandFailedError(
            f"no history of cluster {name!r} is running, and there is none in {directory}: check --name, or "
            "run this on the history's machine with the cluster's --data-dir"
        )
    if running is not None and running.cluster_id != spec.cluster_id:
        raise CommandFailedError(
            f"the history of the running cluster {name!r} is down, and {directory} has another cluster of "
            "that name: give the running cluster's --data-dir"
        )
    return found, spec


def _lines(reply: PruneReply, keep_bytes: int | None) -> Iterator[str]:
    yield (
        f"the history took {show_size(reply.before_bytes)} and now takes {show_size(reply.size_bytes)}; "
        f"{show_size(reply.free_bytes)} are free on its disk"
    )
    if keep_bytes is None:
        yield "it starts again with the revisions that the members have not compacted"
        return
    yield f"its first revision is {reply.first_revision}"
    if reply.size_bytes > keep_bytes:
        yield (
            "that is more than --keep: its newest file, the state before that file, audit records and files "
            "that a running query or backup reads are kept"
        )
