"""Deletes a cluster's data on all nodes, or only the directories of its replaced members."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from etcray.errors import ClusterRunningError, NotReadyError, OptionsError
from etcray.launching.finding import find_supervisor, supported_status
from etcray.protocol.spec import ClusterSpec, cluster_directory, decode_spec
from etcray.runtime import identity, inventory, ray_connection, ray_runtime, run_file, state_file
from etcray.runtime.identity import Entry, Found, Record
from etcray.runtime.node_verdict import Contact
from etcray_storage.errors import DataDirectoryError


def delete(
    directory: Path,
    address: str | None,
    confirm: Callable[[list[str]], bool],
    *,
    cluster_id: str | None = None,
    only_replaced: bool = False,
) -> list[str] | None:
    """Deletes on every node of the Ray at `address`, or else on this machine. `confirm` is called with a
    description of the data. Returns the paths among it that were kept because etcray did not write them, or
    None if nothing was deleted.

    Raises ClusterError or DataDirectoryError."""
    with ExitStack() as held:
        nodes, supervisor, silent = inventory.machines([]), None, []
        if address is not None:
            if address.startswith(ray_connection.CLIENT_SCHEME):
                raise OptionsError("run `etcray delete` on a node of the Ray cluster, not through Ray Client")
            session = ray_connection.join(address)
            held.callback(ray_connection.leave, session)
            held.enter_context(ray_connection.calls(session))
            nodes, supervisor = (
                inventory.machines(ray_runtime.nodes_from_here()),
                find_supervisor(directory.name),
            )
            silent = [node["NodeManagerAddress"] for node in ray_runtime.probed_nodes(Contact.SILENT)]
        entries, unanswered = inventory.take(directory, nodes)
        running = _running_in(directory, supervisor)
        clusters = identity.clusters_in(entries, [Record.of(running)] if running else [])
        if not only_replaced and cluster_id is None and len(clusters) > 1:
            lines = inventory.describe(directory, clusters, nodes)
            raise OptionsError(
                "\n  ".join(["several clusters have this name; choose one with --cluster-id:", *lines])
            )
        chosen = [one for one in clusters if cluster_id in (None, one.cluster_id)]
        if not chosen:
            raise OptionsError(
                f"no data of cluster {cluster_id or directory.name} is in {directory} on "
                f"{', '.join(nodes.values())}. Check --name, --data-dir and --address"
            )
        is_last = not only_replaced and len(clusters) == 1
        if only_replaced:
            doomed = [entry for one in chosen for entry in _replaced(one, running)]
            lines = []
        else:
            _refuse_running(chosen[0], running, directory.name)
            if is_last and directory.is_dir():
                held.callback(state_file.LaunchLock(directory).release)
            doomed, lines = list(chosen[0].entries), inventory.describe(directory, chosen, nodes)
        lines += [f"  {directory / entry.path} on {nodes[entry.node]}" for entry in doomed]
        lines += [f"warning: data may remain on {nodes[node]}: {why}" for node, why in unanswered.items()]
        lines += [f"warning: data may remain on {host}: its Ray node does not answer" for host in silent]
        if doomed and not only_replaced:
            lines += _missed_hosts(directory, chosen[0])
        if not doomed or not confirm(lines):
            return None
        kept = inventory.delete(directory, doomed, nodes)
        if running is not None and supervisor is not None:
            ray_runtime.wait_for([supervisor.scan_again.remote()], ray_runtime.STATUS_SECONDS)
        if is_last and not unanswered and not silent:
            inventory.delete_remains(directory, nodes)
            if (record := run_file.read(directory.name)) is not None and record.data_directory == str(
                directory
            ):
                run_file.remove(directory.name)
            held.close()  # NFS keeps the deleted lock file under another name while it is open
            with suppress(OSError):
                directory.rmdir()
        return kept


def _running_in(directory: Path, supervisor: Any) -> ClusterSpec | None:
    if supervisor is None:
        return None
    supported_status(directory.name, _answer(supervisor.status.remote()))
    spec = decode_spec(_answer(supervisor.spec.remote()))
    return spec if Path(cluster_directory(spec)) == directory else None


def _answer(call: Any) -> Any:
    answers = ray_runtime.wait_for([call], ray_runtime.STATUS_SECONDS)
    if not answers:
        raise NotReadyError("the supervisor did not answer: see `etcray status`, and try again")
    return answers[0]


def _replaced(cluster: Found, running: ClusterSpec | None) -> list[Entry]:
    if running is not None and cluster.cluster_id == f"{running.cluster_id:x}":
        return identity.replaced_in(cluster, [member.name for member in running.members])
    # If these directories are all that is left of the cluster, deleting them requires --cluster-id.
    return [] if cluster.is_set_aside else identity.replaced_in(cluster, None)


def _refuse_running(cluster: Found, running: ClusterSpec | None, name: str) -> None:
    if running is not None and cluster.cluster_id == f"{running.cluster_id:x}":
        raise ClusterRunningError(
            f"cluster {name!r} is running: stop it with `etcray down --name {name}` first"
        )


def _missed_hosts(directory: Path, cluster: Found) -> list[str]:
    """A warning if this machine's cluster file lists members whose directories were not found."""
    try:
        spec = state_file.load(directory, directory.name)
    except DataDirectoryError:
        return []
    if spec is None or f"{spec.cluster_id:x}" != cluster.cluster_id:
        return []
    found = {Path(entry.path).name for entry in cluster.entries}
    missed = [
        f"{one.name} on {one.pin.hostname}" for one in spec.members if one.pin and one.name not in found
    ]
    advice = "Give --address, with all its nodes in Ray, or run this command there too"
    return [f"warning: not found, and so not deleted: {', '.join(missed)}. {advice}"] if missed else []
