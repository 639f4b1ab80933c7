"""`etcray logs`: prints the event logs of this machine and of the cluster's other Ray nodes."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from etcray.cli.interrupts import interruptible
from etcray.cli.options import Running
from etcray.errors import ClusterError, OptionsError, RayError
from etcray.operations import listing
from etcray.runtime import gateway_records, run_file
from etcray.runtime.log_readers import LocalLogs
from etcray.support.job_paths import to_read
from etcray.support.log_files import Event, in_order
from etcray.support.terminal import harmless, harmless_json, say

ROUND_SECONDS: Final = 0.3
"""The polling interval of `--follow`."""

Lines = Callable[[], list[str]]
"""Returns the lines written since the last call."""


class LogOptions(NamedTuple):
    actor: str | None
    tail: int | None
    follow: bool
    as_json: bool


def logs(at: Running, data_dir: str | None, options: LogOptions) -> None:
    """Raises ClusterError if the cluster does not exist, or the actor has no log."""
    with ExitStack() as until_done, interruptible(is_endless=options.follow):
        lines, error = _lines_of(at, data_dir, until_done)
        found = lines()
        events = in_order(found, options.actor)
        if options.actor is not None and not events and error is not None:
            raise error  # another machine may have that log
        if options.actor is not None and not events:
            known = ", ".join(sorted({event.actor for event in in_order(found)}))
            raise OptionsError(f"there is no log of {options.actor!r}. Available logs: {known or 'none'}")
        _print(events if options.tail is None else events[max(0, len(events) - options.tail) :], options)
        if error is not None:
            from etcray.cli.unreachable import message_of

            say(f"These are the logs of this machine only: {message_of(error, [at])}", sys.stderr)
        if options.follow:
            _follow(lines, options)


def _follow(lines: Lines, options: LogOptions) -> None:
    """Delays each event by one poll to keep the order: an earlier event may be written later, or arrive from
    another machine."""
    waiting: list[Event] = []
    while True:
        time.sleep(ROUND_SECONDS)
        until = waiting[-1].time if waiting else ""
        events = sorted([*waiting, *in_order(lines(), options.actor)], key=lambda event: event.order)
        _print([event for event in events if event.time <= until], options)
        waiting = [event for event in events if event.time > until]


def _print(events: list[Event], options: LogOptions) -> None:
    """Print one line per event."""
    if options.as_json:
        lines = [msgspec.json.encode(event.as_json).decode() for event in events]
    else:
        lines = [event.line for event in events]
    text = "".join(f"{line}\n" for line in lines)
    if sys.stdout.isatty():
        text = harmless_json(text) if options.as_json else harmless(text)
    sys.stdout.write(text)
    sys.stdout.flush()


# --- where lines come from ----------------------------------------------------------------------------


def _lines_of(at: Running, data_dir: str | None, until_done: ExitStack) -> tuple[Lines, ClusterError | None]:
    """Reads only local files if the cluster is on one machine. If that is because it cannot be reached, the
    error is returned too."""
    try:
        name = at.name
    except RayError:
        name = listing.name_without_ray(at.address)[0]
    record = run_file.read(name)
    gateways = [one for one in gateway_records.living() if one.name == name]
    recorded = [one.data_directory for one in (record, *gateways) if one is not None]
    if data_dir is not None or not recorded:
        directory = to_read(data_dir or "./etcray-data").absolute() / name
    else:
        directory = Path(recorded[0])
    is_here = directory.is_dir()
    is_spread = bool(gateways) if record is None else bool(record.ray_address) and not record.ray_directory
    if at.address is None and (data_dir is not None or (is_here and not is_spread)):
        if not is_here:
            raise OptionsError(f"there is no cluster {name!r} in {directory.parent}")
        return LocalLogs(directory), None
    try:
        return _everywhere(name, at.address, until_done), None
    except ClusterError as error:
        if not is_here or (at.address is not None and not recorded):
            raise
        return LocalLogs(directory), error


def _everywhere(name: str, address: str | None, until_done: ExitStack) -> Lines:
    """Raises ClusterError if the cluster cannot be reached."""
    from etcray.cluster import Cluster
    from etcray.launching.nodes.environments import code_of
    from etcray.runtime import ray_runtime
    from etcray.runtime.log_readers import ClusterLogs

    cluster = Cluster.connect(name, address)
    until_done.callback(cluster.close)
    until_done.enter_context(ray_runtime.using(code_of(cluster._actors_environment())))
    return ClusterLogs(cluster.status(), cluster.look)
