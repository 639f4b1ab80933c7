"""Waits for Ray nodes before a launch.

A launch searches only live nodes for a stored cluster. Once a majority of the members' nodes is up, it cannot
miss one, even if the launching machine has no data and one disk was replaced."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from math import inf
from typing import Final

from etcray.errors import NotReadyError
from etcray.runtime import autoscaler, node_verdict, ray_runtime
from etcray.runtime.ray_private import MissingNameError
from etcray.supervisor.placement.matching import suited

WAIT_SECONDS: Final = 600.0
OTHER_NODES_SECONDS: Final = 10.0
"""How long to wait for the remaining members' nodes once enough nodes are up. Waiting is cheaper than moving
a member later."""
POLL_SECONDS: Final = 0.5
REPORT_SECONDS: Final = 5.0
"""The interval of progress lines. `etcray up` reacts to Ctrl-C only when it prints one."""


def count_missing(
    least: int | None, members: int, words: Sequence[str], report: Callable[[str], None]
) -> int:
    """How many more nodes `awaited_nodes` would need before it enters."""
    nodes = ray_runtime.probed_nodes()
    present = len(suited(nodes, words))
    if least is not None:
        return max(0, least - present)
    if present or autoscaler.requestable(words, nodes) is None:
        return 0
    return members // 2 + 1 if _has_autoscaler(autoscaler.head_of(nodes), report) else 0


@contextmanager
def awaited_nodes(
    cluster: str, least: int | None, members: int, words: Sequence[str], report: Callable[[str], None]
) -> Iterator[bool]:
    """Enter when `least` nodes match the selectors of `--members-on`. Without `least`, wait only if none
    matches and an autoscaler can start some, and then for a majority of `members`. Raises NotReadyError.

    Yields whether nodes were requested from the autoscaler. They are kept until the block ends, because an
    installation or a restore can take longer than the autoscaler's idle timeout."""
    nodes = ray_runtime.probed_nodes()
    present = len(suited(nodes, words))
    if present >= (1 if least is None else max(least, members)):
        yield False
        return
    selector, is_requested = autoscaler.requestable(words, nodes), False
    with ExitStack() as undo:
        if selector is not None and _has_autoscaler(autoscaler.head_of(nodes), report):
            least = least or members // 2 + 1
            others = present - len(suited(suited(nodes, words), [selector] if selector else []))
            count = max(least, members) - others
            report(f"requesting nodes for members from Ray's autoscaler: {count} {_matching(words)}".rstrip())
            try:
                undo.callback(autoscaler.NodeRequest(cluster, count, selector).cancel)
                is_requested = True
            except MissingNameError as error:
                report(f"warning: {error}")
        if least is not None:
            _wait(least, members, words, report)
        yield is_requested


def await_silent(report: Callable[[str], None]) -> None:
    """Give the nodes that Ray lists, but that do not answer, time to return with their data."""
    deadline = time.monotonic() + node_verdict.LOST_SECONDS
    while silent := ray_runtime.probed_nodes(node_verdict.Contact.SILENT):
        names = ", ".join(sorted({node["NodeManagerAddress"] for node in silent}))
        if time.monotonic() >= deadline:
            report(f"warning: the disks of Ray nodes that do not answer are not searched: {names}")
            break
        report(f"waiting for Ray nodes that do not answer, and may have data: {names}")
        time.sleep(REPORT_SECONDS)


def _has_autoscaler(head: str, report: Callable[[str], None]) -> bool:
    try:
        return bool(head) and autoscaler.has_autoscaler(head)
    except Exception as error:
        report(f"warning: cannot tell whether Ray has an autoscaler: {ray_runtime.problem_of(error)}")
        return False


def _wait(least: int, members: int, words: Sequence[str], report: Callable[[str], None]) -> None:
    began, reported_at, enough_at = time.monotonic(), -inf, inf
    while True:
        present, now = len(suited(ray_runtime.probed_nodes(), words)), time.monotonic()
        enough_at = min(enough_at, now) if present >= least else inf
        if present >= max(least, members) or now >= enough_at + OTHER_NODES_SECONDS:
            return
        if present < least:
            state = f"{present} of {least} Ray nodes {_matching(words)}".rstrip()
            if now >= began + WAIT_SECONDS:
                raise NotReadyError(f"only {state} are alive after {WAIT_SECONDS:.0f} s: see `ray status`")
            if now >= reported_at + REPORT_SECONDS:
                reported_at = now
                report(f"waiting for nodes: {state} are alive")
        time.sleep(POLL_SECONDS)


def _matching(words: Sequence[str]) -> str:
    return f"that match {' or '.join(words)}" if words else ""
