"""Every command is interrupted where it first turns to a cluster. Only an endless one may exit with 0."""

import io
import os
import shlex
import signal
import socket
import sys

import pytest
import typer.main

from etcray.cli.cluster import console, detaching
from etcray.cli.main import MODULES, app
from etcray.client import Client
from etcray.operations import deleting
from etcray.operations.recovery import Recovery
from etcray.runtime import run_file
from tests.manual.commands import all_commands, is_group

pytestmark = pytest.mark.slow

ENDLESS = (
    *("watch k", "watch --interactive", "lock k", "elect k me", "elect k --listen", "lease keep-alive 1"),
    *("top", "logs --follow --name=c"),
)
FINITE = (
    *("up --detach", "up --dry-run", "lock k -- true", "lease keep-alive 1 --once", "top --once", "logs"),
    *(
        "migrate --once --from=ADDRESS",
        "migrate --from=ADDRESS",
        "sql 'SELECT 1'",
        "log k",
        "put k v",
        "get k",
    ),
    *(
        "del k",
        "queue delete-dead q --all",
        "history prune --all",
        "history restore k@1",
        "role grant-permission r read k",
        "user add u:p",
        "user passwd u --interactive=false",
        "config set history-replicas=1",
    ),
)
"""The other commands get a 1 for each required parameter."""


@pytest.fixture(scope="module")
def root():
    return typer.main.get_command(app)


def lines(root):
    given = [*ENDLESS, *FINITE]
    built_in = {name for names in MODULES.values() for name in names}
    yield from given
    for name, command in all_commands(root).items():
        line = name.removeprefix("etcray ")
        is_given = any(f"{one} ".startswith(f"{line} ") for one in given)
        if not is_group(command) and not is_given and line.split()[0] in built_in:
            required = (one for one in command.params if one.required)
            yield " ".join(
                [line, *(f"{one.opts[0]}=1" if one.opts[0][0] == "-" else "1" for one in required)]
            )


def exit_code(root, line, address):
    words = shlex.split(line.replace("ADDRESS", address))
    with pytest.raises(SystemExit) as raised:
        root.main(words)
    return raised.value.code


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGPIPE])
def test_a_command_that_is_cut_short_exits_with_0_only_if_it_is_endless(root, tmp_path, monkeypatch, number):
    def cut_short(*_arguments, **_options):
        if number == signal.SIGPIPE:
            raise BrokenPipeError
        if signal.getsignal(number) is signal.SIG_DFL:
            sys.exit(128 + number)  # as the shell would report it
        signal.raise_signal(number)

    for owner, name in (
        (Client, "__enter__"),
        (run_file, "read"),
        (run_file, "read_all"),
        (detaching, "start"),
        (console, "parse_endpoints"),
        (Recovery, "__init__"),
        (deleting, "delete"),
    ):
        monkeypatch.setattr(owner, name, cut_short)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path))
    before = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    with socket.socket() as closed, open(os.devnull, "w") as output, monkeypatch.context() as patch:
        closed.bind(("127.0.0.1", 0))
        patch.setenv("ETCRAY_ENDPOINTS", address := f"127.0.0.1:{closed.getsockname()[1]}")
        patch.setattr(sys, "stdout", output)
        codes = {}
        try:
            for line in lines(root):
                patch.setattr(
                    sys, "stdin", io.TextIOWrapper(io.BytesIO(b"secret\n" if "passwd" in line else b"\n\n\n"))
                )
                codes[line] = exit_code(root, line, address)
        finally:
            signal.signal(signal.SIGTERM, before)
    expected = {line: 0 if line in ENDLESS else 128 + number for line in codes}
    if number != signal.SIGPIPE:
        expected["migrate --from=ADDRESS"] = 3  # a signal is its normal end, but nothing was verified
    assert {line: code for line, code in codes.items() if code != expected[line]} == {}
