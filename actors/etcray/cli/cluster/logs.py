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
from etcray.errors import ClusterError, OptionsError
from etcray.runtime import run_file
from etcray.runtime.log_readers import LocalLogs
from etcray.support.job_paths import to_read
from etcray.support.log_files import Event, in_order
from etcray.support.terminal import harmless, harmless_json, say

ROUND_SECONDS: Final = 0.3
"""The polling interval of `--follow`."""

Lines = Callable[[], list[str]]
"""Returns the lines written since the last call."""


class Place(NamedTuple):
    """The options that locate the logs."""

    name: str
    data_dir: str | None
    address: str | None


class LogOptions(NamedTuple):
    actor: str | None
    tail: int | None
    follow: bool
    as_json: bool


def logs(place: Place, options: LogOptions) -> None:
    """Raises ClusterError if the cluster does not exist, or the actor has no log."""
    with ExitStack() as until_done, interruptible(is_endless=options.follow):
        lines = _lines_of(place, until_done)
        found = lines()
        events = in_order(found, options.actor)
        if options.actor is not None and not events:
            known = ", ".join(sorted({event.actor for event in in_order(found)}))
            raise OptionsError(f"there is no log of {options.actor!r}. Available logs: {known or 'none'}")
        _print(events if options.tail is None else events[max(0, len(events) - options.tail) :], options)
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


def _lines_of(place: Place, until_done: ExitStack) -> Lines:
    """Choose the log source. Reads only local files if the cluster is on one machine or cannot be reached."""
    record = run_file.read(place.name)
    if place.data_dir is not None or record is None:
        directory = to_read(place.data_dir or "./etcray-data").absolute() / place.name
    else:
        directory = Path(record.data_directory)
    is_here = directory.is_dir()
    is_spread = record is not None and bool(record.ray_address) and not record.ray_directory
    if place.address is None and (place.data_dir is not None or (is_here and not is_spread)):
        if not is_here:
            raise OptionsError(f"there is no cluster {place.name!r} in {directory.parent}")
        return LocalLogs(directory)
    try:
        return _everywhere(place, until_done)
    except ClusterError as error:
        if not is_here or place.address is not None:
            raise
        say(f"Showing logs of this machine only, because the cluster does not respond: {error}", sys.stderr)
        return LocalLogs(directory)


def _everywhere(place: Place, until_done: ExitStack) -> Lines:
    """Raises ClusterError if the cluster is not running."""
    from etcray.cluster import Cluster
    from etcray.launching.nodes.environments import code_of
    from etcray.runtime import ray_runtime
    from etcray.runtime.log_readers import ClusterLogs

    cluster = Cluster.connect(place.name, place.address)
    until_done.callback(cluster.close)
    until_done.enter_context(ray_runtime.using(code_of(cluster._actors_environment())))
    return ClusterLogs(cluster.status(), cluster.look)
