"""watch: one watch from the command line, or many that are asked for on standard input."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from typing import Any, Final, NamedTuple

from etcray.cli.client_options import ClientOptions
from etcray.cli.interrupts import interruptible
from etcray.cli.keys.kv import Parameters, ReadLine, key_of, range_end_of
from etcray.cli.keys.txn_grammar import split_operation
from etcray.cli.output import pair_json, pair_lines
from etcray.client import (
    Client,
    EtcrayError,
    Watch,
    WatchBatch,
    WatchCancelledError,
    WatchEvent,
    WatchOptions,
)
from etcray.errors import CommandFailedError, OptionsError
from etcray.support.terminal import say

_GO_ESCAPES: Final = {
    **{ord(char): f"\\{name}" for char, name in zip("\a\b\f\n\r\t\v", "abfnrtv", strict=True)},
    ord("\\"): "\\\\",
    ord('"'): '\\"',
}


class WatchArguments(NamedTuple):
    key: bytes
    range_end: bytes | None
    options: WatchOptions
    command: list[str]
    """Run for each event; empty for none."""


def arguments_from(parameters: Parameters) -> WatchArguments:
    """Raises OptionsError."""
    if parameters["key"] is None:
        raise OptionsError("watch needs a KEY, or --interactive")
    options = WatchOptions(
        prefix=parameters["prefix"],
        from_key=parameters["from_key"],
        start_revision=parameters["rev"],
        prev_kv=parameters["prev_kv"],
        progress_notify=parameters["progress_notify"],
    )
    command = parameters["command"]
    return WatchArguments(key_of(parameters), range_end_of(parameters), options, list(command or ()))


def watch(arguments: WatchArguments, at: ClientOptions) -> None:
    """Watch until interrupted. Raises the error that ended the watch."""
    with interruptible(is_endless=True), at.client() as client, _open(client, arguments) as opened:
        _follow(opened, arguments, at)


def interactive(at: ClientOptions, read_line: ReadLine) -> None:
    """Run the `watch` and `progress` lines of standard input. An invalid line or a failed watch is reported
    on standard error, and the other watches continue."""
    with interruptible(is_endless=True), at.client() as client:
        for line in sys.stdin:
            try:
                _run_line(client, line.strip(), read_line, at)
            except (OptionsError, EtcrayError) as error:
                say(f"Error: {error}", sys.stderr)


def _run_line(client: Client, line: str, read_line: ReadLine, at: ClientOptions) -> None:
    if not line:
        return
    try:
        verb, *words = split_operation(line)
    except ValueError as error:
        raise OptionsError(f"{line!r}: {error}") from error
    if verb == "progress":
        client.request_progress()
        return
    if verb != "watch":
        raise OptionsError(f"{line!r}: expected watch or progress")
    try:
        parameters = read_line("watch", words)
    except OptionsError as error:
        raise OptionsError(f"{line!r}: {error}") from error
    arguments = arguments_from(parameters)
    opened = _open(client, arguments)
    reader = threading.Thread(target=_follow_in_thread, args=(opened, arguments, at), daemon=True)
    reader.start()


def _open(client: Client, arguments: WatchArguments) -> Watch:
    return client.watch(arguments.key, arguments.range_end, **arguments.options)


def _follow_in_thread(opened: Watch, arguments: WatchArguments, at: ClientOptions) -> None:
    try:
        _follow(opened, arguments, at)
    except WatchCancelledError:
        return
    except (OptionsError, EtcrayError) as error:
        say(f"Error: {error}", sys.stderr)


def _follow(opened: Watch, arguments: WatchArguments, at: ClientOptions) -> None:
    while True:
        batch = opened.next_batch()
        assert batch is not None, "a wait without a limit came back empty"
        if at.json:
            events = [event_json(event) for event in batch.events]
            at.answer({"revision": batch.header_revision, "events": events}, ())
        else:
            lines = [line for event in batch.events for line in event_lines(event)]
            at.answer(None, lines or [b"progress notify: %d" % batch.revision])
        for event in batch.events if arguments.command else ():
            _run_command(arguments.command, event, batch)


def _run_command(command: list[str], event: WatchEvent, batch: WatchBatch) -> None:
    """Run the command with etcdctl's environment variables and quoting. Raises OptionsError if it cannot
    start, and CommandFailedError if it fails."""
    environment = {
        **os.environ,
        "ETCD_WATCH_REVISION": str(batch.header_revision),
        "ETCD_WATCH_EVENT_TYPE": f'"{_type_of(event)}"',
        "ETCD_WATCH_KEY": go_quoted(event.key),
        "ETCD_WATCH_VALUE": go_quoted(event.value),
    }
    try:
        code = subprocess.run(command, env=environment, check=False).returncode
    except OSError as error:
        raise OptionsError(f"{command[0]}: {error.strerror}") from error
    if code != 0:
        raise CommandFailedError(f"the command {' '.join(command)!r} ended with exit code {code}")


def _type_of(event: WatchEvent) -> str:
    return "DELETE" if event.is_delete else "PUT"


def event_lines(event: WatchEvent) -> list[bytes]:
    """An event as etcdctl prints it: its type, the previous pair if requested, and the new pair."""
    before = pair_lines(event.prev_kv) if event.prev_kv else []
    return [_type_of(event).encode(), *before, *pair_lines(event.kv)]


def event_json(event: WatchEvent) -> dict[str, Any]:
    previous = pair_json(event.prev_kv) if event.prev_kv else None
    return {"type": _type_of(event), "kv": pair_json(event.kv), "prev_kv": previous}


def go_quoted(data: bytes) -> str:
    """Quote as Go's %q does: unprintable characters and invalid UTF-8 become escapes."""
    parts = []
    for char in data.decode("utf-8", "surrogateescape"):
        code = ord(char)
        if code in _GO_ESCAPES:
            parts.append(_GO_ESCAPES[code])
        elif 0xDC80 <= code <= 0xDCFF:
            parts.append(f"\\x{code - 0xDC00:02x}")
        elif char.isprintable():
            parts.append(char)
        elif code < 0x80:
            parts.append(f"\\x{code:02x}")
        else:
            parts.append(f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}")
    return f'"{"".join(parts)}"'
