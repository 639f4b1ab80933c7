"""Runs the queries of `log KEY` and `diff` in pages, because all their values may not fit in one result."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from etcray.cli.history.sql import QueryOptions, ask
from etcray.client import Client
from etcray.support.terminal import say
from etcray_storage.protocol.limits import MIB
from etcray_storage.query.result_types import timeline_in

ROWS_MAX: Final = 1_000_000
PAGE_BYTES_MAX: Final = 16 * MIB
"""The values of one page. The rows of one position stay together, even if they exceed this."""

Row = dict[str, Any]


class Queries:
    """The queries of one command. Each distinct warning is printed once."""

    def __init__(self, client: Client, *, stale: bool) -> None:
        self.client: Final = client
        self.options: Final = QueryOptions(stale, ROWS_MAX, client.timeout, show_secrets=True)
        self.warnings: Final[list[str]] = []

    def warn(self, texts: Iterable[str | None]) -> None:
        for text in texts:
            if text and text not in self.warnings:
                self.warnings.append(text)
                say(f"Warning: {text}", sys.stderr)

    def rows(self, query: str, parameters: list[Any]) -> tuple[list[Row], int]:
        """Returns the rows, and the revision that the query saw."""
        result = ask(self.client, query, parameters, self.options)
        table = result.arrow()
        rows = table.to_pylist()
        self.warn([result.warning])
        self.warn(
            one.reason
            for one in timeline_in(table.schema.metadata).suspects
            if any(one.first <= row.get("mod_revision", 0) <= one.last for row in rows)
        )
        return rows, result.revision

    def pages(self, query: str, parameters: list[Any], sizes: list[Row]) -> Iterator[list[Row]]:
        """`sizes` has the `position` and `size` of each wanted row, in the query's order. The query takes two
        more parameters: the lowest and the highest position of a page."""
        for positions in _divide(sizes):
            bounds = [min(positions), max(positions)]
            yield self.rows(f"{query} LIMIT {len(positions)}", parameters + bounds)[0]


def _divide(sizes: list[Row]) -> Iterator[list[Any]]:
    """Yields the positions of each page's rows."""
    page: list[Any] = []
    page_bytes = 0
    for position, rows in groupby(sizes, itemgetter("position")):
        added = [row["size"] or 0 for row in rows]
        if page and page_bytes + sum(added) > PAGE_BYTES_MAX:
            yield page
            page, page_bytes = [], 0
        page += [position] * len(added)
        page_bytes += sum(added)
    if page:
        yield page
