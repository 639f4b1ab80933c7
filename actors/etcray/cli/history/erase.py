"""`etcray history erase`: remove past values from the history, whether or not it runs."""

from __future__ import annotations

import getpass
import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime

import msgspec

from etcray.cli.cluster.screen import files_to_show
from etcray.cli.history.prune import ask_history, check_data_directory, stopped_history, sync_copies
from etcray.cli.options import Running
from etcray.cluster import Cluster
from etcray.errors import ClusterNotFoundError, CommandFailedError, OptionsError
from etcray.operations.backing_up import wait_for_history
from etcray.protocol.erasing import EraseReply, EraseRequest, decode_erase_reply
from etcray.protocol.history import SyncReply, encode
from etcray.protocol.status import ClusterStatus, HistoryReport
from etcray.support.job_paths import to_read
from etcray.support.quantities import show_key
from etcray.support.shell import shell_word
from etcray.support.times import parse_time
from etcray_storage.files import urls


def erase(key: str, prefix: bool, before: str | None, data_dir: str, at: Running, *, is_named: bool) -> None:
    """Raises OptionsError, CommandFailedError or DataDirectoryError."""
    request = make_request(key, prefix, before)
    by_actor, compact, running = None, "", None
    with suppress(ClusterNotFoundError), at.connected() as cluster:
        check_data_directory(running := cluster.status(), data_dir)
        by_actor = _by_actor(request, cluster)
        compact = compact_command(cluster.status())
    reply = by_actor or _in_directory(request, data_dir, at.name, running)
    if reply.problem:
        raise CommandFailedError(reply.problem)
    name = at.name if is_named or at.name != "default" else ""
    told = lines(request, reply, name, is_running=by_actor is not None, compact=compact, ray=at.address)
    at.answer(msgspec.to_builtins(reply), told)


def compact_command(status: ClusterStatus) -> str:
    """The command that compacts this cluster and no other, without its revision; empty without a gateway."""
    if not status.endpoints:
        return ""
    command = f"etcray compact{files_to_show(status.client_tls)[0]}"
    return f"{command} --endpoints={shell_word(','.join(status.endpoints))}"


def _by_actor(request: EraseRequest, cluster: Cluster) -> EraseReply | None:
    """Have the running history do the erasure. Returns None if the history is not running."""
    wait_for_history(cluster.status)
    answer = ask_history(cluster, "erase", encode(request))
    if answer is None:
        return None
    reply = decode_erase_reply(answer)
    if not reply.problem:
        places = [place for copy, synced in sync_copies(cluster) for place in _places(copy, synced)]
        reply = msgspec.structs.replace(reply, other_places=[*reply.other_places, *places])
    return reply


def _places(copy: HistoryReport, synced: SyncReply) -> Iterator[str]:
    if synced.problem:
        yield f"{copy.directory} on {copy.node}, until that copy has repeated the erasure: {synced.problem}"
    yield from _files(synced)


def _files(reply: EraseReply | SyncReply) -> Iterator[str]:
    for path in reply.set_aside:
        yield f"{path} on {reply.host}, an earlier history, until you delete it"
    for path in reply.files_in_use:
        yield f"{path} on {reply.host}, until the query or backup that reads it ends"


def make_request(key: str, prefix: bool, before: str | None) -> EraseRequest:
    """Raises OptionsError."""
    if not key:
        raise OptionsError("KEY must not be empty. `etcray history prune --all` drops the whole history")
    request = EraseRequest(key=os.fsencode(key), is_prefix=prefix, requested_by=_user())
    if before is None:
        return request
    try:
        if not before.isdecimal():
            time_ms = int(parse_time(before, datetime.now()).timestamp() * 1000)
            return msgspec.structs.replace(request, before_ms=time_ms)
        if 0 < int(before) < 2**63:
            return msgspec.structs.replace(request, before_revision=int(before))
    except (ValueError, OverflowError):
        pass
    raise OptionsError(f"--before takes a revision, or a time such as '2026-12-20 11:55', not {before!r}")


def _user() -> str:
    try:
        name = getpass.getuser()
    except (KeyError, OSError):  # a container's user may have no name
        name = str(os.getuid())
    return f"{name}@{socket.gethostname()}"


def _in_directory(
    request: EraseRequest, data_dir: str, name: str, running: ClusterStatus | None = None
) -> EraseReply:
    from etcray.history.maintenance.erasing import erase_directory

    directories, spec = stopped_history(to_read(data_dir), name, running)
    replies = [erase_directory(request, directory, f"{spec.cluster_id:x}") for directory in directories]
    reply = max(replies, key=lambda reply: (bool(reply.problem), reply.revision))
    here, plan = {directory.name for directory in directories}, spec.history and spec.history.backups
    places = [
        f"{copy.name} on {copy.pin.name}, until it runs together with a copy of this machine and a quorum"
        for copy in spec.history_copies
        if copy.name not in here and copy.pin is not None
    ]
    return msgspec.structs.replace(
        reply, backup_directory=urls.shown(plan.directory) if plan else "", other_places=places
    )


def lines(
    request: EraseRequest,
    reply: EraseReply,
    name: str,
    *,
    is_running: bool,
    compact: str = "",
    ray: str | None = None,
) -> Iterator[str]:
    what = f"{'under' if request.is_prefix else 'of'} {show_key(request.key)}"
    erased = _values(reply.erased_values, "past")
    yield f"erased {erased} {what}, written before revision {reply.before_revision}"
    if reply.kept_values:
        yield f"kept {_values(reply.kept_values, 'current')}: overwrite or delete a key before you erase it"
    if not is_running:
        yield (
            f"the history is not running, and has only revisions up to {reply.revision}: if the key changed "
            "later, erase it again when the history runs"
        )
    named = f" --name {shell_word(name)}" if name else ""
    named += f" --address {shell_word(ray)}" if ray else ""
    directory = shell_word(reply.backup_directory or "DIR")
    compaction = f"run: {compact}" if compact else "start the cluster, and run on it: etcray compact"
    yield "Copies remain in:"
    yield f"  the members' tables and Raft logs, until you {compaction} {reply.revision}"
    yield f"  older backups, until you run, for each directory: etcray backup{named} {directory} --keep 1"
    yield "  exports, until you run `etcray history export` on them again"
    yield "  snapshot files, and directories of removed members, until you delete them"
    yield from (f"  {place}" for place in dict.fromkeys([*_files(reply), *reply.other_places]))


def _values(count: int, kind: str) -> str:
    return f"{count:,} {kind} value{'' if count == 1 else 's'}"
