"""`etcray history prune`: free disk space by dropping old revisions, whether or not the history runs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from etcray.cli.options import Running
from etcray.cluster import Cluster
from etcray.errors import ClusterNotFoundError, CommandFailedError, OptionsError
from etcray.protocol.history import PruneReply, decode_prune_reply
from etcray.protocol.spec import HISTORY_NAME, ClusterSpec, history_actor_name
from etcray.runtime import ray_runtime, state_file
from etcray.support.quantities import parse_bytes, show_size


def prune(keep: str | None, everything: bool, data_dir: str, at: Running) -> None:
    """Raises OptionsError, CommandFailedError or DataDirectoryError."""
    if everything == (keep is not None):
        raise OptionsError("give either --keep SIZE or --all")
    keep_bytes = None if keep is None else parse_bytes(keep)
    answer = None
    with suppress(ClusterNotFoundError), at.connected() as cluster:
        answer = ask_history(cluster, "prune", keep_bytes)
    if answer is None:
        reply = _in_directory(keep_bytes, Path(data_dir).expanduser(), at.name)
    else:
        reply = decode_prune_reply(answer)
    if reply.problem:
        raise CommandFailedError(reply.problem)
    at.answer(msgspec.to_builtins(reply), _lines(reply, keep_bytes))


def ask_history(cluster: Cluster, method: str, argument: object) -> bytes | None:
    """Call the history actor. None if it is not running."""
    report = cluster.status().history
    history = ray_runtime.find_actor(history_actor_name(cluster.name))
    if report is None or report.phase != "serving" or history is None:
        return None
    if ray_runtime.answer_of(ray_runtime.has_method(history, method)) is False:
        raise CommandFailedError("the history runs an older version: `etcray restart` upgrades it")
    answer: bytes | None = ray_runtime.answer_of(getattr(history, method).remote(argument))
    if answer is None:
        raise CommandFailedError("the history stopped before it had finished. Try again in a moment")
    return answer


def _in_directory(keep_bytes: int | None, data_dir: Path, name: str) -> PruneReply:
    """The store's lock refuses this if a history actor has the directory open after all."""
    from etcray.history.pruning import prune_directory

    directory, spec = stopped_history(data_dir, name)
    return prune_directory(directory, f"{spec.cluster_id:x}", keep_bytes)


def stopped_history(data_dir: Path, name: str) -> tuple[Path, ClusterSpec]:
    """Its directory, and its cluster. Raises CommandFailedError if there is none."""
    directory = data_dir / name / HISTORY_NAME
    spec = state_file.load(directory.parent, name) if directory.is_dir() else None
    if spec is None:
        raise CommandFailedError(
            f"no history of cluster {name!r} is running, and there is none in {directory}: check --name, or "
            "run this on the history's machine with the cluster's --data-dir"
        )
    return directory, spec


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
