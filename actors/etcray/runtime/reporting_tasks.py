"""Runs a long step of a launch on another Ray node, and brings back its progress lines and its error.

Ray Client's server unpickles everything that passes through it and may not have etcray, so only bytes and
functions pickled by value are sent.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from typing import Any, Final, TypeVar, cast

from etcray.errors import ClusterError, NodeError
from etcray.runtime import ray_runtime
from etcray_storage.errors import OperatingError

REPORT_SECONDS: Final = 10.0

Reporter = Callable[[str], None]
Result = TypeVar("Result")


def run_reporting(
    node: str,
    what: str,
    step: Callable[[Reporter], Result],
    report: Reporter,
    on_result: Callable[[Result], object] = lambda result: None,
) -> Result:
    """There is no timeout here, because the step has its own. `on_result` is called before the step's lines
    are reported, which may raise. Raises the step's ClusterError or OperatingError, or NodeError."""

    def launch_etcray(call: bytes) -> bytes:
        import pickle

        function, argument = pickle.loads(call)
        return pickle.dumps(function(argument))

    task = ray_runtime.run_on(node, launch_etcray, pickle.dumps((_collecting, step)), is_last=True)
    try:
        while not (done := ray_runtime.outcomes({"": task}, REPORT_SECONDS)):
            report(f"{what} is under way")
    except BaseException:
        ray_runtime.cancel(task)
        raise
    if isinstance(answer := done[""], Exception):
        raise NodeError(f"{what} failed: {ray_runtime.problem_of(answer)}") from answer
    lines, outcome = pickle.loads(answer)
    if not isinstance(outcome, Exception):
        on_result(outcome)
    for line in lines:
        report(line)
    if isinstance(outcome, Exception):
        raise outcome
    return cast("Result", outcome)


def _collecting(step: Callable[[Reporter], Any]) -> tuple[list[str], Any]:
    lines: list[str] = []
    try:
        return lines, step(lines.append)
    except (ClusterError, OperatingError) as error:
        return lines, error
