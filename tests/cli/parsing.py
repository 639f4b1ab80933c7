"""Parses a command's arguments without running it."""

from __future__ import annotations

from functools import cache
from typing import Any

import typer.main

from etcray.cli.main import app


@cache
def _commands() -> dict[str, Any]:
    """Typer takes a tenth of a second to build them."""
    return typer.main.get_command(app).commands


def parse(command: str, *arguments: str) -> dict[str, Any]:
    return _commands()[command].make_context(command, list(arguments)).params
