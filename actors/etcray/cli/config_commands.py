"""`etcray config show`: what `up` would do, and who says so."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any, Final

import typer

from etcray.cli.configuration import AROUND, Setting, UpCommand
from etcray.cli.option_classes import Commands
from etcray.cli.options import ConfigFile, DataDirectory, Json, Name
from etcray.cli.up_options import Certificates, Kept, Launch, Logins, launch_options

app = Commands()
config_app = Commands(help="Inspect the configuration of a cluster.", no_args_is_help=True)
app.add_typer(config_app, name="config")

DEFAULTS: Final = (None, "default", "./etcray-data")
"""Of the options here. They leave the word to the environment and the file."""


@config_app.command()
def show(
    context: typer.Context,
    name: Name = "default",
    data_dir: DataDirectory = "./etcray-data",
    config_file: ConfigFile = None,
    json: Json = False,
) -> None:
    """Show the settings that `etcray up` would use, and the source of each.

    A source is the environment, the configuration file, the stored settings or the default. Settings that
    `up` would reject are rejected here too.
    """
    from rich.console import Console
    from rich.table import Table

    from etcray.cli.output import print_json
    from etcray.launching import state_file

    root = context.find_root()
    chosen = {"--config-file": config_file, "--name": name, "--data-dir": data_dir}
    words = [f"{option}={value}" for option, value in chosen.items() if value not in DEFAULTS]
    up = root.command.commands["up"].make_context("up", words, parent=root)  # type: ignore[attr-defined]
    settings = in_force(up)
    if json:
        print_json({option: {"value": s.value, "from": s.source} for option, s in settings.items()})
        check(up.params)
        return
    table = Table(box=None, pad_edge=False, header_style="dim")
    for title in ("option", "value", "from"):
        table.add_column(title, overflow="fold")
    stored = {
        setting.source for setting in settings.values() if setting.source.endswith(state_file.FILE_NAME)
    }
    for option, setting in settings.items():
        table.add_row(f"--{option}", setting.value, "stored" if setting.source in stored else setting.source)
    console = Console(width=None if sys.stdout.isatty() else 1_000, highlight=False)  # whole lines for grep
    console.print(table)
    for path in stored:
        console.print(f"\nstored: in {path}", soft_wrap=True)
    check(up.params)


def in_force(up: typer.Context) -> dict[str, Setting]:
    """By option, for that call of `up`. Raises DataDirectoryError."""
    from etcray.launching import state_file
    from etcray.launching.options import NODES_DEFAULT
    from etcray.launching.settings import settings_of
    from etcray.launching.upkeep import OF_NEW_CLUSTER
    from etcray.spec import ClusterSpec
    from etcray_storage.types import ClusterId

    said: dict[str, Setting] = up.meta[AROUND]
    name, data_dir = up.params["name"], up.params["data_dir"]
    directory = Path(data_dir).expanduser().absolute() / name
    stored = state_file.read(directory)
    new = ClusterSpec(
        name=name, token="", cluster_id=ClusterId(0), members=(), gateways=(), upkeep=OF_NEW_CLUSTER
    )
    values = settings_of(stored or new)
    if stored is None:
        values["nodes"] = str(NODES_DEFAULT)
    source = str(directory / state_file.FILE_NAME) if stored is not None else "default"
    found = {}
    for parameter in up.command.params:
        option = parameter.opts[0][2:]
        value = values.get(option, "" if parameter.default is None else str(parameter.default).lower())
        found[option] = said.get(option) or Setting(value or "-", source if option in values else "default")
    for option, value in (("name", name), ("data-dir", data_dir)):
        if found[option].value != value:
            found[option] = Setting(value, f"--{option}")
    command: UpCommand = up.command  # type: ignore[assignment]
    hidden = {p.opts[0][2:] for p in command.params if getattr(p, "hidden", False)}
    return {option: found[option] for option in command.options() if option not in hidden}


def check(given: dict[str, Any]) -> None:
    """Raises what `up` with these parameters would before it starts anything."""
    from etcray.launching.launch import checked
    from etcray.launching.options import check_options

    options = launch_options(
        Launch.out_of(given), Kept.out_of(given), Certificates.out_of(given), Logins.out_of(given)
    )
    check_options(options)
    checked(options, Path(options.data_dir).expanduser().absolute() / options.name)
