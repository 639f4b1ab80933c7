"""The flags of `etcray up`, generated from the table of options."""

from __future__ import annotations

from dataclasses import make_dataclass
from typing import TYPE_CHECKING, Any

import typer

from etcray.cli.option_classes import Options
from etcray.config.option_table import OPTIONS, LaunchOptions, options_from
from etcray.config.option_types import SWITCH, Option


def _field(row: Option) -> tuple[str, Any, Any]:
    """Typer only collects the text, which the option's type then reads."""
    kind: Any = bool if row.type is SWITCH else list[str] if row.type.is_repeated else str
    is_on = row.type is SWITCH and row.default == "true"
    flag = f"--{row.name}/--no-{row.name}" if is_on else f"--{row.name}"
    declared = typer.Option(None, flag, metavar=row.type.metavar, help=row.full_help, show_default=False)
    return row.keyword, kind | None, declared


if TYPE_CHECKING:
    UpFlags = Options
else:
    UpFlags = make_dataclass("UpFlags", map(_field, OPTIONS.values()), bases=(Options,), frozen=True)


def launch_options(parameters: dict[str, Any]) -> LaunchOptions:
    """Build the launch options from the parsed parameters of `up`. Raises OptionsError."""
    return options_from({row.keyword: parameters[row.keyword] for row in OPTIONS.values()}, is_command=True)
