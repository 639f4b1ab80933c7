"""Carries out `identity.decide` for a launch: reads the nodes' disks, and loads the cluster or refuses."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from pathlib import Path

from etcray.config.option_table import LaunchOptions
from etcray.errors import OptionsError
from etcray.protocol.spec import ClusterSpec
from etcray.runtime import identity, inventory, ray_runtime, state_file
from etcray.runtime.identity import Create, Found, Open, Reason, Refuse
from etcray.runtime.inventory import HERE, Nodes
from etcray_storage.errors import DataDirectoryError


def select(
    options: LaunchOptions, directory: Path, nodes: Nodes, report: Callable[[str], None]
) -> ClusterSpec | None:
    """The newest spec of the cluster to open, after setting aside the data of other clusters of its name.
    None if one may be created. Raises OptionsError or DataDirectoryError."""
    entries, unanswered = inventory.take(directory, nodes)
    must_exist = options.must_exist and not options.auto_restore  # a backup also satisfies it
    decision = identity.decide(
        entries, unanswered=unanswered, must_exist=must_exist, selected=options.cluster_id
    )
    unread = [f"{nodes[node]}: {problem}" for node, problem in unanswered.items()]
    if not isinstance(decision, Open):
        if all(entry.record is None for entry in entries):
            state_file.load(directory, options.name)  # raises the best error for local damage
        if isinstance(decision, Create):
            return None
        raise _refusal(decision, options, directory, nodes, unread)
    for node, problem in unanswered.items():
        if node != HERE:
            report(f"warning: a newer state of this cluster on {nodes[node]} would not be used: {problem}")
    if decision.others and options.has_past:
        raise _refusal(Refuse(Reason.SEVERAL, identity.clusters_in(entries)), options, directory, nodes, [])
    chosen = decision.cluster
    for other, line in zip(
        decision.others, inventory.describe(directory, decision.others, nodes), strict=True
    ):
        inventory.set_aside(directory, other, nodes)
        report(
            f"warning: using cluster {chosen.cluster_id}, and setting aside another cluster of this name: "
            f"{line}. --cluster-id {other.cluster_id} selects that one instead"
        )
    inventory.bring_back(directory, chosen, nodes)
    return _load(chosen, directory, options.name, nodes)


def _load(cluster: Found, directory: Path, name: str, nodes: Nodes) -> ClusterSpec:
    """Loads the spec from the node with the newest record, because the membership may have changed while this
    machine was down."""
    in_use = [one for one in cluster.entries if state_file.ASIDE not in Path(one.path).name]
    ages = [(one.record.age, one.node == HERE, one.node) for one in in_use if one.record is not None]
    node = max(ages)[-1] if ages else HERE
    if node == HERE:
        answer = state_file.load(directory, name)
    else:
        task = ray_runtime.run_on(node, state_file.load, directory, name)
        answer = ray_runtime.outcomes({node: task}, inventory.ANSWER_SECONDS).get(node)
    if not isinstance(answer, ClusterSpec):
        problem = "only replaced members have one" if answer is None else ray_runtime.problem_of(answer)
        raise DataDirectoryError(f"cannot read the newest {state_file.FILE_NAME} on {nodes[node]}: {problem}")
    return answer


def _refusal(
    refusal: Refuse, options: LaunchOptions, directory: Path, nodes: Nodes, unread: list[str]
) -> OptionsError | DataDirectoryError:
    name, searched = options.name, f"{directory} on {', '.join(nodes.values())}"
    if refusal.reason is Reason.UNANSWERED:
        return DataDirectoryError(
            f"refusing to create cluster {name!r}, as {directory} cannot be read on {'; '.join(unread)}. "
            "Repair or stop that Ray node, and try again"
        )
    wait = "Wait until the nodes with its data have joined Ray (--wait-for-nodes), or check --data-dir"
    if not refusal.clusters:
        flag = "--must-exist" if refusal.reason is Reason.MISSING else "--cluster-id"
        return OptionsError(f"cluster {name!r} is not in {searched}, and {flag} forbids creating it. {wait}")
    headline = {
        Reason.SEVERAL: f"different clusters named {name!r} have data in {directory}",
        Reason.NOT_SELECTED: f"cluster {options.cluster_id} is not in {searched}. {wait}. Found instead",
        Reason.UNUSABLE: f"refusing to create cluster {name!r} beside earlier data in {directory}",
    }[refusal.reason]
    where = f"--name {name} --data-dir {shlex.quote(str(directory.parent))}"
    where += f" --address {options.address}" if options.address else ""
    lines = [f"{headline}:"]
    for cluster, line in zip(
        refusal.clusters, inventory.describe(directory, refusal.clusters, nodes), strict=True
    ):
        action, command = ("delete", "delete") if cluster.record is None else ("start", "up")
        lines += [
            f"  {line}",
            f"    to {action} it: `etcray {command} {where} --cluster-id {cluster.cluster_id}`",
        ]
    return OptionsError("\n".join([*lines, "Starting one sets the others aside; it deletes nothing"]))
