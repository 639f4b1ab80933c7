"""Ray's autoscaler: whether there is one, what it sees on each node, and how to request nodes from it."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from etcray.runtime import ray_private, ray_runtime

CALL_SECONDS: Final = 30.0
HEAD_RESOURCE: Final = ray_private.HEAD_RESOURCE
RESOURCE_SHARE: Final = 0.001
"""The amount of a node-selecting resource that a placeholder actor reserves."""


def head_of(nodes: Iterable[dict[str, Any]]) -> str:
    """The id of the head node; empty if it is not among them."""
    return next((str(node["NodeID"]) for node in nodes if HEAD_RESOURCE in node.get("Resources", {})), "")


def has_autoscaler(head: str, *, is_here: bool = False) -> bool:
    """Whether an autoscaler can add and remove nodes. `is_here`: this process runs on the head node. Raises
    TimeoutError, or Ray's error, if the head does not answer."""
    import ray

    detect, find_logs = detector(), ray_private.logs_finder()

    def ask() -> bool:
        return detect(find_logs())

    return ask() if is_here else bool(ray.get(ray_runtime.run_on(head, ask), timeout=CALL_SECONDS))


def detector() -> Callable[[str], bool]:
    """A function to run on the head node, with the Ray session's log directory. Ray sends it by value, so the
    head needs no etcray.

    The GCS cannot answer this: a fixed cluster runs a read-only autoscaler that reports like a real one, and
    KubeRay gives its nodes instance ids with or without autoscaling."""

    def detect(logs: str) -> bool:
        import os
        from contextlib import suppress
        from pathlib import Path

        import yaml

        # With autoscaling, KubeRay replaces Ray's monitor process by a container of its own.
        if "--no-monitor" in os.environ.get("KUBERAY_GEN_RAY_START_CMD", "").split():
            return True
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            flags: dict[str, str] = {}
            with suppress(OSError):  # the process has ended
                flags = dict(word.partition("=")[::2] for word in os.fsdecode(path.read_bytes()).split("\0"))
            if flags.get("--logs-dir") == logs and (name := flags.get("--autoscaling-config")):
                config = yaml.safe_load((path.parent / "cwd" / os.path.expanduser(name)).read_text())
                kinds = config.get("available_node_types") or {"": {}}
                return any(
                    kind.get("min_workers", 0) < kind.get("max_workers", config.get("max_workers", 2))
                    for title, kind in kinds.items()
                    if title != config.get("head_node_type", "ray.head.default")
                )
        return False

    return detect


@dataclass(frozen=True, slots=True)
class NodeUsage:
    """One live node, as the autoscaler sees it."""

    idle_seconds: float
    """The idle time is 0 while any task or actor runs on the node, or it holds objects."""
    uses_resources: bool
    """A task, actor, placement group or object uses resources of the node. Gateways use none."""


def node_usage() -> dict[str, NodeUsage]:
    """The usage by node id, excluding draining nodes. Raises MissingNameError."""
    return {node: NodeUsage(*usage) for node, usage in ray_private.node_usage(CALL_SECONDS).items()}


def live_actors() -> list[tuple[str, str]]:
    """The node id and the name (often empty) of every live actor. Raises MissingNameError."""
    return ray_private.live_actors()


def requestable(words: Sequence[str], nodes: Iterable[dict[str, Any]]) -> str | None:
    """The first of the selectors of `--members-on` that a new node could match: a label or a resource, not
    the name or address of a node. Empty if any node will do, None if no new node will."""
    names = {node.get(key) for node in nodes for key in ("NodeName", "NodeManagerHostname")}
    return (
        next((word for word in words if word not in names and not _is_address(word)), None) if words else ""
    )


def _is_address(word: str) -> bool:
    try:
        ipaddress.ip_address(word)
    except ValueError:
        return False
    return True


class NodeRequest:
    """Asks the autoscaler for `count` nodes that match a selector, existing ones included, and keeps them
    until `cancel` or the end of this process.

    The request consists of placeholder actors. Only one fits on a node, because each reserves an implicit
    resource of which every node has one unit. `ray.autoscaler.sdk.request_resources` would replace the user's
    own request, and a placement group would have to reserve CPUs."""

    def __init__(self, cluster: str, count: int, selector: str) -> None:
        import ray

        class EtcrayPlaceholder:
            """A placeholder actor. The class is local, so that Ray sends it by value."""

            def __repr__(self) -> str:
                return f"etcray {cluster}: reserves a node for a member"

        resources = {ray_private.implicit_resource(f"etcray-{cluster}"): 1.0}
        options: dict[str, Any] = {"num_cpus": 0, "max_restarts": -1, "resources": resources}
        key, is_label, value = selector.partition("=")
        if is_label:
            options["label_selector"] = {key: value}
        elif selector:
            resources[selector] = RESOURCE_SHARE
        if selector in ("CPU", "GPU", "memory"):  # Ray has options of their own for these
            del resources[selector]
            options |= {"memory": 1} if selector == "memory" else {f"num_{selector.lower()}s": RESOURCE_SHARE}
        placeholder: Any = ray.remote(**options)(EtcrayPlaceholder)
        self._actors = [placeholder.remote() for _ in range(count)]

    def cancel(self) -> None:
        """Withdraw the request. Calling this twice is harmless."""
        while self._actors:
            ray_runtime.end_actor(self._actors.pop())
