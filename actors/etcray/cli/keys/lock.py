"""lock and elect: held while a command runs, or until Ctrl-C. They queue with etcdctl's."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Annotated, Final

import typer

from etcray.cli.client_options import ClientOptions
from etcray.cli.interrupts import interruptible
from etcray.cli.keys.command_guard import LOST_KILL_SECONDS, POLL_SECONDS, GuardedCommand
from etcray.cli.keys.process_tree import ProcessTree
from etcray.cli.option_classes import Commands
from etcray.errors import OptionsError

if TYPE_CHECKING:
    from etcray.client import KeyValue
    from etcray.client.generated.lock import Lock

KILL_SECONDS: Final = 5.0
"""The time between SIGTERM and SIGKILL for the command, while the lock is still held."""

ELECT_TTL_SECONDS: Final = 10

app = Commands()


@app.command()
def lock(
    name: Annotated[str, typer.Argument(metavar="NAME", show_default=False)],
    command: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="-- COMMAND",
            help="Command to run while the lock is held; etcray exits with its exit code.",
        ),
    ] = None,
    ttl: Annotated[
        int,
        typer.Option(
            "--ttl", help="TTL of the lease in seconds: a holder that dies loses the lock after this time."
        ),
    ] = 10,
    *,
    at: ClientOptions,
) -> None:
    """Hold a lock while a command runs, or until Ctrl-C.

    The command gets ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment, and is stopped if the lock is lost.
    """
    from etcray.cli.output import bytes_json

    code = 0
    with (
        interruptible(is_endless=not command, on_hangup=True),
        at.client() as client,
        client.lock(os.fsencode(name), ttl=ttl) as held,
    ):
        if command:
            code = _run_command(command, held)
        else:
            shown = {"fencing_token": held.fencing_token, "revision": held.revision}
            at.answer({**bytes_json("key", held.key), **shown}, [held.key, b""])
            held.lost.wait()
    if code:
        raise typer.Exit(code)


def _run_command(command: list[str], held: Lock) -> int:
    environment = {
        **os.environ,
        "ETCD_LOCK_KEY": os.fsdecode(held.key),
        "ETCD_LOCK_REV": str(held.revision),
    }
    code = None
    with ProcessTree() as tree, GuardedCommand(tree) as guarded:
        try:
            guarded.start(command, environment)
            while code is None and not held.lost.is_set():
                code = guarded.wait(POLL_SECONDS)
        finally:
            # What a command leaves behind when it exits by itself, such as a daemon, is meant to stay.
            if code is None or code < 0 or held.lost.is_set():
                tree.stop(lambda: LOST_KILL_SECONDS if held.lost.is_set() else KILL_SECONDS)
    if code is None:
        return 1
    return code if code >= 0 else 128 - code


@app.command()
def elect(
    name: Annotated[str, typer.Argument(metavar="NAME", show_default=False)],
    proposal: Annotated[
        str | None, typer.Argument(metavar="PROPOSAL", help="Value to publish as the leader.")
    ] = None,
    listen: Annotated[
        bool, typer.Option("--listen", "-l", help="Observe the election without campaigning.")
    ] = False,
    *,
    at: ClientOptions,
) -> None:
    """Campaign in an election and lead until Ctrl-C, or observe an election."""
    if listen and proposal is not None:
        raise OptionsError("--listen only observes: omit PROPOSAL")
    if not listen and proposal is None:
        raise OptionsError("elect needs a PROPOSAL, or --listen")
    with interruptible(is_endless=True, on_hangup=True), at.client() as client:
        if proposal is None:
            for leader in client.election(os.fsencode(name)).observe():
                _show(leader, at)
            return
        with client.election(os.fsencode(name), ttl=ELECT_TTL_SECONDS) as election:
            election.campaign(os.fsencode(proposal))
            found = client.get(election.key)
            if found is not None:
                _show(found, at)
                election.lost.wait()


def _show(leader: KeyValue, at: ClientOptions) -> None:
    from etcray.cli.output import pair_json, pair_lines

    at.answer(pair_json(leader), pair_lines(leader))
