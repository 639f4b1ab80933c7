"""The entry point. It declares only the command that is called, which then imports its implementation."""

from __future__ import annotations

import atexit
import gc
import sys
from importlib import import_module
from io import TextIOWrapper
from typing import Annotated, Any, Final, NoReturn

import typer
from typer.core import TyperGroup

from etcray.cli.option_classes import Commands, options_behind
from etcray.cli.summaries import GROUPS
from etcray.errors import (
    ClusterError,
    ClusterNotFoundError,
    MembershipError,
    NotReadyError,
    OptionsError,
    RayError,
)
from etcray.support.clean_output import hide_grpc_exit_error, ray_messages_on_stderr
from etcray.support.terminal import say
from etcray_storage.support.hidden_packages import hide

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
COMMANDS_GROUP: Final = "etcray.commands"
COLLECTION_THRESHOLD: Final = 20_000
"""Instead of Python's 700, because a command mostly imports, which makes many objects and no garbage."""

MODULES: Final = {
    "cluster.up_command": ("up",),
    "cluster.commands": ("status", "list", "down", "console"),
    "operations.backup_commands": ("backup", "migrate"),
    "keys.commands": ("get", "put", "del", "compact", "txn", "watch"),
    "keys.lease": ("lease",),
    "keys.lock": ("lock", "elect"),
    "history.commands": ("sql", "log", "diff", "history"),
    "operations.member": ("resize", "move-leader", "restart", "member"),
    "keys.maps": ("map",),
    "keys.queue": ("queue",),
    "operations.recover": ("recover",),
    "operations.delete": ("delete",),
    "cluster.config_commands": ("config",),
    "cluster.log_commands": ("logs", "top"),
    "auth": ("user", "role", "auth"),
}
"""The modules below `etcray.cli` that declare commands, each with the names in its `app`."""
_MODULE_OF: Final = {name: module for module, names in MODULES.items() for name in names}

_READ_ARROW: Final = ("sql", "log", "diff")
"""Arrow imports NumPy and pandas if they are installed, which would double the time of these commands."""


class AllCommands(TyperGroup):
    """The built-in commands, plus Typer applications from the entry point group COMMANDS_GROUP. Entry points
    are looked up only for an unknown name and for the list of commands."""

    def list_commands(self, ctx: Any) -> list[str]:
        return [*_MODULE_OF, *sorted(name for name in added_commands() if name not in _MODULE_OF)]

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        if cmd_name in _MODULE_OF:
            return self._built_in(cmd_name)
        if (entry := added_commands().get(cmd_name)) is not None:
            found = typer.main.get_command(entry.load())
            found.name = cmd_name
            return found
        for name in _MODULE_OF:  # Typer suggests a similar name from the declared commands
            self._built_in(name)
        return None

    def _built_in(self, name: str) -> Any:
        if name not in self.commands:
            declared: Commands = import_module(f"etcray.cli.{_MODULE_OF[name]}").app
            self.commands[name] = declared.build(name)
        return self.commands[name]

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        names = self.list_commands(ctx)
        grouped = {name for group in GROUPS.values() for name in group}
        others = {name: self.get_command(ctx, name).get_short_help_str() for name in set(names) - grouped}
        width = max(map(len, names))
        for title, group in {**GROUPS, "Other commands": dict(sorted(others.items()))}.items():
            if rows := [(name.ljust(width), summary) for name, summary in group.items() if name in names]:
                with formatter.section(title):
                    formatter.write_dl(rows)


def added_commands() -> dict[str, Any]:
    """Entry points by name."""
    from importlib.metadata import entry_points

    return {entry.name: entry for entry in entry_points(group=COMMANDS_GROUP)}


app = Commands(
    cls=AllCommands,
    name="etcray",
    help="/etc on Ray: a strongly consistent key-value store that speaks the etcd v3 API.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


def _print_version(is_asked: bool) -> None:
    if is_asked:
        from importlib.metadata import version

        typer.echo(f"etcray {version('etcray')}")
        raise typer.Exit


@app.callback()
def for_all_commands(
    version: Annotated[
        bool,
        typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version and exit."),
    ] = False,
) -> None:
    """Options that come before the command."""


def main() -> NoReturn:
    """The entry point: every expected error becomes one message and an exit code."""
    gc.set_threshold(COLLECTION_THRESHOLD)
    if sys.argv[1:] and sys.argv[1] in _MODULE_OF:
        # The collections at exit would take a quarter of a short command's time. Other commands may run a
        # user's code, whose open files need them.
        atexit.register(gc.freeze)
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8")  # regardless of the locale, to match the bytes of keys
    atexit.register(hide_grpc_exit_error)
    if sys.argv[1:] and sys.argv[1] in _READ_ARROW:
        hide("numpy", "pandas")
    try:
        with ray_messages_on_stderr():
            app()
    except UnicodeEncodeError as error:
        # Python decodes invalid UTF-8 in arguments and standard input as surrogates.
        if error.reason != "surrogates not allowed":
            raise
        say("Error: the input is not valid UTF-8", sys.stderr)
        sys.exit(EXIT_USAGE)
    except Exception as error:
        code = exit_code_of(error)
        if code is None:
            raise
        try:
            say(f"Error: {message_of(error)}", sys.stderr)
        except KeyboardInterrupt:  # the diagnosis may take seconds
            say(f"Error: {error}", sys.stderr)
        sys.exit(code)
    sys.exit(0)


def message_of(error: Exception) -> str:
    """The error, with advice or with the diagnosis of its cluster."""
    if not _may_be_outage(error):
        return f"{error}{advice_on(error)}"
    from etcray.cli import unreachable

    return unreachable.message_of(error, options_behind(error))


def _may_be_outage(error: Exception) -> bool:
    client_errors = sys.modules.get("etcray.client.errors")
    if client_errors is not None and isinstance(error, client_errors.UnavailableError):
        return bool(error.is_passing)
    if client_errors is not None and isinstance(error, client_errors.NotAnsweredError):
        return True
    return isinstance(error, ClusterNotFoundError | MembershipError | NotReadyError | RayError)


_ADVICE: Final = {
    "user name is empty": "Authenticate with --user",
    "space exceeded": "`etcray status` shows what is full, and what to do",
    "root user does not exist": "`etcray user add root` adds it",
    "or raise the row limit": "Raise --rows-max, or use `etcray history export`",
    "select fewer columns or rows": "`etcray history export` has no such limit",
    "revision has been compacted": "The history may have it: `etcray log KEY`, kv_at() in `etcray sql`",
}
"""Advice, keyed by a substring of the error message."""


def advice_on(error: Exception) -> str:
    """Advice to append to an error message that has none."""
    client_errors = sys.modules.get("etcray.client.errors")
    if client_errors is None:
        return ""
    if isinstance(error, client_errors.EtcrayError):
        for text, advice in _ADVICE.items():
            if text in error.message:
                return f". {advice}"
    return ""


def exit_code_of(error: Exception) -> int | None:
    """Returns None for an unexpected error, which is then shown as a traceback."""
    from etcray_storage.errors import OperatingError

    if isinstance(error, OptionsError):
        return EXIT_USAGE
    if isinstance(error, ClusterError | OperatingError):
        return EXIT_FAILED
    # Only a command that used the client can have raised its errors: do not import it for that.
    client_errors = sys.modules.get("etcray.client.errors")
    if client_errors is not None and isinstance(error, client_errors.EtcrayError):
        return EXIT_FAILED
    return None
