"""`etcray config`: show the settings that `up` would use, and change those of a running cluster."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from etcray.cli.cluster.up_options import launch_options
from etcray.cli.option_classes import Commands
from etcray.cli.options import ConfigFile, DataDirectory, Json, Name, Target
from etcray.config.option_table import OPTIONS, UNSET, LaunchOptions, options_from
from etcray.config.sources import AROUND, Setting
from etcray.errors import OptionsError
from etcray.support.job_paths import persistent_path
from etcray_storage.files import urls

app = Commands()
config_app = Commands(help="Show or change the configuration of a cluster.", no_args_is_help=True)
app.add_typer(config_app, name="config")

CHANGEABLE: Final = ", ".join(row.name for row in OPTIONS.values() if row.changeable)


@config_app.command()
def show(
    context: typer.Context,
    name: Name = UNSET.name,
    data_dir: DataDirectory = UNSET.data_dir,
    config_file: ConfigFile = None,
    json: Json = False,
) -> None:
    """Show the settings that `etcray up` would use, and the source of each.

    A source is the environment, the configuration file, the stored settings or the default. Settings that
    `up` would reject are rejected here too. The default of --data-dir is that of the running cluster.
    """
    from etcray.cli.output import print_json

    root = context.find_root()
    chosen = {
        "config-file": (config_file, None),
        "name": (name, UNSET.name),
        "data-dir": (data_dir, UNSET.data_dir),
    }
    words = [f"--{option}={value}" for option, (value, default) in chosen.items() if value != default]
    command = root.command.get_command(root, "up")  # type: ignore[attr-defined]
    settings, refusal = effective_settings(command.make_context("up", list(words), parent=root))
    if running := _running_elsewhere(settings["name"].value, settings["data-dir"].value):
        if settings["data-dir"].source == "default":
            up = command.make_context("up", [*words, f"--data-dir={running}"], parent=root)
            settings, refusal = effective_settings(up)
            settings["data-dir"] = Setting(running, "the running cluster")
        else:
            typer.echo(f"warning: the running cluster of this name has --data-dir {running}", err=True)
    if json:
        print_json({option: {"value": s.value, "from": s.source} for option, s in settings.items()})
    else:
        _print_table(settings)
    if refusal is not None:
        raise refusal


def _running_elsewhere(name: str, data_dir: str) -> str:
    """The --data-dir of the cluster of this name that runs on this machine, if it differs from `data_dir`."""
    from etcray.launching.finding import may_run
    from etcray.runtime import gateway_records, run_file

    record = run_file.read(name)
    found = [record.data_directory] if record is not None and may_run(record) else []
    found += [gateway.data_directory for gateway in gateway_records.living() if gateway.name == name]
    if not found or Path(found[0]).resolve() == (persistent_path(data_dir) / name).resolve():
        return ""
    return str(Path(found[0]).parent)


def _print_table(settings: dict[str, Setting]) -> None:
    from rich.console import Console
    from rich.table import Table

    from etcray.runtime import state_file

    table = Table(box=None, pad_edge=False, header_style="dim")
    for title in ("option", "value", "from"):
        table.add_column(title, overflow="fold")
    stored = {
        setting.source for setting in settings.values() if setting.source.endswith(state_file.FILE_NAME)
    }
    for option, setting in settings.items():
        table.add_row(f"--{option}", setting.value, "stored" if setting.source in stored else setting.source)
    width = None if sys.stdout.isatty() else 1_000  # whole lines for grep
    console = Console(width=width, highlight=False, markup=False, emoji=False)
    console.print(table)
    for path in stored:
        console.print(f"\nstored: in {path}", soft_wrap=True)
    if not stored:
        name, data_dir = settings["name"].value, settings["data-dir"].value
        console.print(
            f"\nno cluster named {name!r} is stored in {data_dir}: this is a new one", soft_wrap=True
        )


@config_app.command("set", context_settings={"ignore_unknown_options": True})
def change(
    settings: Annotated[
        list[str], typer.Argument(metavar="NAME=VALUE", help=f"Names: {CHANGEABLE}.", show_default=False)
    ],
    *,
    at: Target,
) -> None:
    """Change quotas, compaction, retention or backups of a running cluster, without a restart.

    Names and values are those of `etcray up`, as in `etcray config set quota-backend-bytes=8G`. The change is
    stored, so later starts keep it unless their options say otherwise.
    """
    from etcray.config.settings import check_changeable

    options = parse_settings(settings)
    check_changeable(options)
    with at.connected() as cluster:
        lines = cluster.configure_with(options)
    at.answer({"changes": lines}, lines or ["nothing changed"])


def parse_settings(words: Iterable[str]) -> LaunchOptions:
    """Parse settings given as NAME=VALUE or NAME VALUE, with or without dashes. Raises OptionsError."""
    values: dict[str, Any] = {}
    rest = iter(words)
    for word in rest:
        name, equals, value = word.lstrip("-").partition("=")
        row = OPTIONS.get(name)
        if row is None or not row.changeable:
            problem = "is not an option" if row is None else "cannot be changed at run time"
            raise OptionsError(f"{urls.shown(name)!r} {problem}. These can be changed: {CHANGEABLE}")
        if not (value := value if equals else next(rest, "")):
            raise OptionsError(f"{name} needs a value")
        if not equals and value.lstrip("-").partition("=")[0] in OPTIONS and re.search("^--|=", value):
            raise OptionsError(f"{name} needs a value: write {name}=VALUE")
        if not row.type.is_repeated and values.get(row.keyword, value) != value:
            raise OptionsError(f"{name} has two values; keep one")
        values[row.keyword] = [*values.get(row.keyword, ()), value] if row.type.is_repeated else value
    return options_from(values)


def effective_settings(up: typer.Context) -> tuple[dict[str, Setting], OptionsError | None]:
    """The value and source of each option for that call of `up`, and the error with which `up` would refuse
    them. Refused values are shown as they were given. Raises DataDirectoryError."""
    from etcray.config.options import check_options, in_force
    from etcray.config.settings import settings_of
    from etcray.launching.launch import checked
    from etcray.runtime import state_file

    name, data_dir = up.params["name"] or UNSET.name, up.params["data_dir"] or UNSET.data_dir
    directory = persistent_path(data_dir) / name
    found = {row.name: Setting(row.default or "-", "default") for row in OPTIONS.values()}
    if (stored := state_file.load(directory, name)) is not None:
        source = str(directory / state_file.FILE_NAME)
        found |= {option: Setting(value or "-", source) for option, value in settings_of(stored).items()}
    given = up.meta[AROUND]
    found |= {option: Setting(urls.shown(one.value), one.source) for option, one in given.items()}
    for option, value in (("name", name), ("data-dir", data_dir)):
        if found[option].value != value:
            found[option] = Setting(value, f"--{option}")
    try:
        options = launch_options(up.params)
        check_options(options)
        stored, new = checked(options, directory)
        before, after = settings_of(stored or new), settings_of(in_force(stored or new, options, directory))
    except OptionsError as error:
        return found, error
    for option in before | after:
        value = after.get(option) or "-"
        if option in given:
            found[option] = Setting(value, given[option].source)
        elif value not in (before.get(option) or "-", found[option].value):
            found[option] = Setting(value, "other options")
    return found, None
