"""Declares the command line: names, options and help. Each command imports its implementation when it
runs."""

from __future__ import annotations

import atexit
import gc
import sys
from contextlib import nullcontext
from io import TextIOWrapper
from typing import Annotated, Any, Final, NoReturn

import typer
from typer.core import TyperGroup

from etcray.cli import auth
from etcray.cli.client_options import DEFAULT_ENDPOINTS, Endpoints, Login
from etcray.cli.cluster import config_commands, log_commands
from etcray.cli.cluster.up_options import UpFlags, launch_options
from etcray.cli.history import commands
from etcray.cli.keys import commands as kv_commands
from etcray.cli.keys import lease, lock, maps, queue
from etcray.cli.operations import backup_commands, delete, member, recover
from etcray.cli.option_classes import Commands
from etcray.cli.options import Address, ConfigFile, Json, OutputOptions, Requirement, Running
from etcray.cli.summaries import GROUPS
from etcray.config.sources import WORDS, UpCommand
from etcray.errors import ClusterError, OptionsError
from etcray.support.clean_output import hide_grpc_exit_error, ray_messages_on_stderr
from etcray.support.terminal import say

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
COMMANDS_GROUP: Final = "etcray.commands"
COLLECTION_THRESHOLD: Final = 20_000
"""Instead of Python's 700, because a command mostly imports, which makes many objects and no garbage."""


class AllCommands(TyperGroup):
    """The built-in commands, plus Typer applications from the entry point group COMMANDS_GROUP. Entry points
    are looked up only for an unknown name and for the list of commands."""

    def list_commands(self, ctx: Any) -> list[str]:
        own = super().list_commands(ctx)
        return [*own, *sorted(name for name in added_commands() if name not in own)]

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        found = super().get_command(ctx, cmd_name)
        if found is None and (entry := added_commands().get(cmd_name)) is not None:
            found = typer.main.get_command(entry.load())
            found.name = cmd_name
        return found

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


@app.command(cls=UpCommand)
def up(
    context: typer.Context,
    config_file: ConfigFile = None,
    detach: Annotated[
        bool, typer.Option("--detach", help="Run in the background; return once the cluster serves.")
    ] = False,
    dry_run: Annotated[
        bool,
        typer.Option("--dry-run", help="Print what this start would do, and its settings; start nothing."),
    ] = False,
    drill: Annotated[
        str | None,
        typer.Option(
            "--drill",
            metavar="HOST:PORT",
            help="Restore this cluster's backups into a temporary cluster NAME-drill, which listens here. "
            "It never writes to the backups.",
            show_default=False,
        ),
    ] = None,
    json: Json = False,
    replace_launcher: Annotated[int | None, typer.Option("--replace-launcher", hidden=True)] = None,
    *,
    flags: UpFlags,
) -> None:
    """Start a new or stored cluster, and show its status until Ctrl-C."""
    from etcray.launching.nodes.platforms import check_platform

    check_platform()
    from etcray.cli.cluster import detaching, drills
    from etcray.cli.cluster import up as command
    from etcray.launching import resuming

    options = launch_options(vars(flags))
    if drill is not None:
        options = drills.options_of_drill(options, drill)
    if dry_run and replace_launcher is not None:
        resuming.record_of(options, replace_launcher)
    elif dry_run:
        command.dry_run(options, json)
    elif detach:
        command.run_detached(options, json, context.meta[WORDS])
    else:
        resumes = replace_launcher is not None
        data = nullcontext() if drill is None else drills.temporary_data(options, is_running=resumes)
        with detaching.reporting() as parent, data:
            command.run(options, json, parent, words=context.meta[WORDS], resumes=resumes)


@app.command()
def status(
    endpoints: Annotated[
        str | None,
        typer.Option(
            "--endpoints",
            help="Ask these gateways instead of Ray. Comma-separated; not read from the environment.",
            show_default=False,
        ),
    ] = None,
    require: Annotated[
        list[Requirement] | None,
        typer.Option(
            "--require",
            help="Exit with 4 if this requirement is not met, or cannot be checked. healthy covers all "
            "warnings and critical conditions. Repeatable.",
            show_default=False,
        ),
    ] = None,
    *,
    at: Running,
    login: Login,
) -> None:
    """Show the conditions, members, gateways, history and supervisor of a cluster. Exits with 3 if it runs
    but does not serve, with 1 if it is not found.

    If Ray or the supervisor does not answer, a gateway is asked. The TLS and login options apply only then.
    """
    from etcray.cli.cluster import status as command

    command.status(at, endpoints, require or (), login)


@app.command("list")
def list_clusters(address: Address = None, *, at: OutputOptions) -> None:
    """List the running clusters: those of the Ray cluster at --address, or all that this machine knows."""
    from etcray.cli.cluster import clusters

    clusters.list_clusters(address, at)


@app.command()
def down(*, at: Running) -> None:
    """Stop a running cluster cleanly. Its data stays."""
    from etcray.cli.cluster import clusters

    clusters.down(at)


@app.command()
def console(endpoints: Endpoints = DEFAULT_ENDPOINTS, *, login: Login) -> None:
    """Open the web console in a browser."""
    from etcray.cli.cluster import console as program

    program.open_console(endpoints, is_secure=login.is_secure)


for part in (
    backup_commands,
    kv_commands,
    lease,
    lock,
    commands,
    member,
    maps,
    queue,
    recover,
    delete,
    config_commands,
    log_commands,
    auth,
):
    app.add_typer(part.app)


def main() -> NoReturn:
    """The entry point: every expected error becomes one message and an exit code."""
    gc.set_threshold(COLLECTION_THRESHOLD)
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8")  # regardless of the locale, to match the bytes of keys
    atexit.register(hide_grpc_exit_error)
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
        say(f"Error: {error}{advice_on(error)}", sys.stderr)
        sys.exit(code)
    sys.exit(0)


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
    if isinstance(error, client_errors.UnavailableError) and error.is_passing:
        return ". Is the cluster running? `etcray up` starts one, --endpoints says where it listens"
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
