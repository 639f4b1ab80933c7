"""Parses a command's arguments without running it."""

from __future__ import annotations

from functools import cache
from typing import Any

import typer.main

from etcray.cli.main import app


@cache
def _root() -> Any:
    """It keeps the commands that it has built."""
    return typer.main.get_command(app)


def parse(command: str, *arguments: str) -> dict[str, Any]:
    return _root().get_command(None, command).make_context(command, list(arguments)).params
