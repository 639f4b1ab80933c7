"""A table of text cells, for terminals, Markdown, HTML pages and the console."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import rich.table
from rich import box
from rich.console import Console

BETTER: Final = "better"
WORSE: Final = "worse"
FAILED: Final = "FAILED"
NO_INTERVAL: Final = "none"
WIDTH_WITHOUT_TERMINAL: Final = 160


@dataclass(frozen=True, slots=True)
class Table:
    title: str
    headings: Sequence[str]
    rows: Sequence[Sequence[str]]
    words: int
    """The number of text columns on the left; the others hold numbers."""

    def without_empty_columns(self) -> Table:
        """A column of confidence intervals also counts as empty if no row has an interval."""
        columns = enumerate(map(set, zip(*self.rows, strict=True)))
        kept = [at for at, cells in columns if cells - ({""} if at < self.words else {"", NO_INTERVAL})]
        rows = [[row[at] for at in kept] for row in self.rows]
        return Table(
            self.title, [self.headings[at] for at in kept], rows, sum(at < self.words for at in kept)
        )


def style_of(row: Sequence[str]) -> str:
    """The row's style, by its last cell: good, bad or empty."""
    if row[-1].startswith(FAILED):
        return "bad"
    return {BETTER: "good", WORSE: "bad"}.get(row[-1], "")


def print_table(table: Table, *, markdown: bool = False) -> None:
    shown = rich.table.Table(
        title=table.title,
        title_justify="left" if markdown else "center",
        box=box.MARKDOWN if markdown else box.HEAVY_HEAD,
    )
    for place, heading in enumerate(table.headings):
        shown.add_column(heading, justify="left" if place < table.words else "right", overflow="fold")
    for row in table.rows:
        shown.add_row(*row, style={"good": "green", "bad": "red"}.get(style_of(row), ""))
    width = 1_000 if markdown else None if sys.stdout.isatty() else WIDTH_WITHOUT_TERMINAL
    Console(width=width, highlight=False).print(shown)
