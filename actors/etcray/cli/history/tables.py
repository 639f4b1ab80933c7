"""Prints or saves SQL results as a table, JSON, CSV, Parquet or Arrow."""

from __future__ import annotations

import io
import os
import secrets
import shutil
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO, Final

import pyarrow as pa

from etcray.errors import CommandFailedError, OptionsError
from etcray.sql.files import WRITERS, rows_of
from etcray.sql.values import text_of
from etcray.support.job_paths import local
from etcray.support.terminal import harmless, harmless_json
from etcray_storage.files.atomic import replacing

TABLE_ROWS_MAX: Final = 500
"""The row limit of a table on the screen. Other formats have all rows."""

CELL_CHARACTERS_MAX: Final = 200
"""The width limit of a value in a table, which also applies without a terminal."""

CELL_CHARACTERS_MIN: Final = 14
"""On a narrow terminal, columns are dropped rather than made narrower than this."""


def format_of(output: str | None) -> str:
    """The format that a file's extension implies."""
    ending = Path(output or "").suffix.lower().removeprefix(".")
    return ending if ending in WRITERS else "table"


def write(table: pa.Table, output_format: str, output: str | None) -> None:
    """Print the table, or write it to a file. Raises OptionsError, CommandFailedError."""
    writer = _WRITERS.get(output_format)
    if writer is None:
        raise OptionsError(f"--format must be one of {', '.join(_WRITERS)}, not {output_format!r}")
    if output is not None:
        _write_file(local(output), table, writer)
        return
    if output_format in _BINARY and sys.stdout.isatty():
        raise OptionsError(f"{output_format} is a binary format: use --output FILE, or redirect the output")
    if sys.stdout.isatty() and output_format != "table":
        content = io.BytesIO()
        writer(table, content)
        escaped = harmless_json if output_format == "json" else harmless
        sys.stdout.buffer.write(escaped(content.getvalue().decode()).encode())
    else:
        writer(table, sys.stdout.buffer)
    sys.stdout.buffer.flush()


def _write_file(path: Path, table: pa.Table, writer: Callable[[pa.Table, IO[bytes]], None]) -> None:
    """Replace a regular file atomically, keeping its mode and any link to it. A device or a pipe is written
    to, never replaced."""
    try:
        if path.exists() and not path.is_file():
            with path.open("wb") as file:
                writer(table, file)
            return
        target = Path(os.path.realpath(path))
        temporary = target.with_name(f".etcray-{secrets.token_hex(8)}.incomplete")
        file = temporary.open("xb")
        with replacing(target, temporary, durable=False), file:
            if target.exists():
                shutil.copymode(target, temporary)
            writer(table, file)
    except OSError as error:
        raise CommandFailedError(f"cannot write {path}: {error.strerror or error}") from error


def _write_table(table: pa.Table, file: IO[bytes]) -> None:
    file.write(render(table, shutil.get_terminal_size((0, 0)).columns).encode())


def render(table: pa.Table, width: int) -> str:
    """Render a table. A `width` of 0 means no limit."""
    from rich.box import ROUNDED
    from rich.cells import cell_len
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    names = [_shortened(name) for name in table.column_names]
    rows = [
        [None if cell is None else _shortened(text_of(cell)) for cell in row]
        for row in rows_of(table.slice(0, TABLE_ROWS_MAX))
    ]
    cells = [[cell_len(row[column] or "NULL") for row in rows] for column in range(len(names))]
    whole = [max(cell_len(name), *widths, 0) for name, widths in zip(names, cells, strict=True)]
    least = [
        min(size, _least(field.type, widths))
        for size, field, widths in zip(whole, table.schema, cells, strict=True)
    ]
    chosen = fitting(whole, least, width) if width else dict(enumerate(whole))

    shown = Table(box=ROUNDED, header_style="bold", pad_edge=True)
    order: list[int | None] = [column for column in range(len(names)) if column in chosen]
    if len(chosen) < len(names):
        order.insert((len(chosen) + 1) // 2, None)
    for column in order:
        if column is None:
            shown.add_column("…")
            continue
        shown.add_column(
            Text(names[column]),
            justify="right" if _is_number(table.schema[column].type) else "left",
            overflow="ellipsis",
            no_wrap=True,
            width=chosen[column],
        )
    for row in rows:
        texts = ("…" if column is None else row[column] for column in order)
        shown.add_row(*(Text("NULL", "dim") if text is None else Text(text) for text in texts))
    screen = io.StringIO()
    console = Console(
        file=screen, width=width or 100_000, force_terminal=sys.stdout.isatty(), highlight=False
    )
    console.print(shown)
    if table.num_rows > TABLE_ROWS_MAX:
        console.print(f"{table.num_rows - TABLE_ROWS_MAX} more rows: --format csv shows all")
    if len(chosen) < len(names):
        others = ", ".join(name for column, name in enumerate(names) if column not in chosen)
        console.print(Text(f"… stands for {others}: --format csv shows all"))
    return screen.getvalue()


def fitting(whole: Sequence[int], least: Sequence[int], width: int) -> dict[int, int]:
    """Choose the columns that fit this width, and their widths between `least` and `whole`. As in DuckDB, the
    middle columns are dropped first."""
    shown = list(range(len(whole)))

    def spare() -> int:
        """Each cell needs two spaces and a border. The ellipsis column has width one."""
        gap = 0 if len(shown) == len(whole) else 1 + 3
        return width - 1 - gap - sum(least[column] + 3 for column in shown)

    while spare() < 0 and len(shown) > 1:
        del shown[len(shown) // 2]
    widths = {column: least[column] for column in shown}
    for _ in range(spare()):
        growing = [column for column in shown if widths[column] < whole[column]]
        if not growing:
            break
        widths[min(growing, key=widths.__getitem__)] += 1
    return widths


def _least(kind: pa.DataType, cells: Sequence[int]) -> int:
    """Numbers are never truncated, and times keep their seconds."""
    if _is_number(kind):
        return max([CELL_CHARACTERS_MIN, *cells])
    return len("2026-12-23 06:15:51…") if pa.types.is_timestamp(kind) else CELL_CHARACTERS_MIN


def _is_number(kind: pa.DataType) -> bool:
    return bool(pa.types.is_integer(kind) or pa.types.is_floating(kind))


def _shortened(text: str) -> str:
    one_line = harmless(text.replace("\r", "␍").replace("\n", "⏎"))
    if len(one_line) <= CELL_CHARACTERS_MAX:
        return one_line
    return one_line[: CELL_CHARACTERS_MAX - 1] + "…"


_WRITERS: Final[dict[str, Callable[[pa.Table, IO[bytes]], None]]] = {
    "table": _write_table,
    **WRITERS,
}
_BINARY: Final = {"parquet", "arrow"}
