"""`etcray top`: the busiest prefixes, by writes, bytes and watchers, below the cluster's conditions.

Each sample queries the history for the writes since the previous one, and the gateways for their watchers.
The totals need a scan of all revisions, so they are refreshed rarely enough to take at most 5% of the time.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import typer

from etcray.cli.client_options import ClientOptions
from etcray.cli.cluster.screen import alarm_lines, condition_changes
from etcray.cli.cluster.status import conditions_at
from etcray.cli.interrupts import interruptible
from etcray.cli.output import print_json
from etcray.client import Client
from etcray.client.errors import EtcrayError
from etcray.errors import OptionsError
from etcray.protocol.conditions import Condition
from etcray.support.quantities import show_size
from etcray.support.terminal import harmless

if TYPE_CHECKING:
    from rich.table import Table

INTERVAL_SECONDS_MIN: Final = 0.5
CONDITIONS_SECONDS: Final = 5.0
DEPTH_MAX: Final = 16
TOTALS_SHARE: Final = 20
"""The totals are refreshed after this multiple of the time that their query took."""
PREFIXES_MAX: Final = 100_000
NAME_CHARACTERS_MAX: Final = 80
"""The longest prefix shown in a table; JSON is not truncated. A key without slashes is its own prefix."""

_SINCE: Final = """SELECT prefix, count(*) AS writes, sum(octet_length(key) + octet_length(value))::BIGINT AS
bytes
    FROM (SELECT key, value, coalesce(nullif(regexp_extract(key_text, '^/?([^/]*/){{{depth}}}'), ''),
    key_text)
              AS prefix FROM history WHERE mod_revision > ?) GROUP BY prefix"""

TITLES: Final = ("prefix", "writes/s", "bytes/s", "watchers", "keys", "size", "writes")


class Row(NamedTuple):
    """The rates and totals of one prefix."""

    prefix: str | None
    """The prefix is empty for all keys, and None for keys that are not text."""
    writes_per_second: float = 0.0
    bytes_per_second: float = 0.0
    watchers: int = 0
    keys: int = 0
    size_bytes: int = 0
    """The total size of these keys and their values."""
    writes: int = 0
    """The number of writes that the history retains."""


def top(at: ClientOptions, *, depth: int, interval: float, limit: int, once: bool) -> None:
    """Show a live table on a terminal until Ctrl-C. Otherwise print one sample after another."""
    if not 1 <= depth <= DEPTH_MAX:
        raise OptionsError(f"--depth must be from 1 to {DEPTH_MAX}, not {depth}")
    if interval < INTERVAL_SECONDS_MIN or limit < 1:
        raise OptionsError(f"--interval must be at least {INTERVAL_SECONDS_MIN}, and --limit at least 1")
    with interruptible(is_endless=not once), at.client() as client:
        samples = (rows[:limit] for rows in _samples(client, depth, interval))
        health = _Health(client)
        if not (at.json or once) and sys.stdout.isatty():
            _show(samples, client.endpoints[0], health)
            return
        health.print_changes()  # first, because a condition may be the reason why the first query fails
        for rows in samples:
            if at.json:
                print_json([row._asdict() for row in rows])
            else:
                typer.echo("\n".join(lines_of(rows)))
            if once:
                return
            health.print_changes()


class _Health:
    """The cluster's conditions, fetched at most once in `CONDITIONS_SECONDS`."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._conditions: Sequence[Condition] = ()
        self._due = 0.0

    def conditions(self) -> Sequence[Condition]:
        if time.monotonic() >= self._due:
            self._conditions, self._due = conditions_at(self._client), time.monotonic() + CONDITIONS_SECONDS
        return self._conditions

    def print_changes(self) -> None:
        """Print changed conditions on standard error, so that scripts get only the rows."""
        before = self._conditions
        for line in condition_changes(before, self.conditions()):
            typer.echo(harmless(line), err=True)


def _samples(client: Client, depth: int, interval: float) -> Iterator[list[Row]]:
    """Yield one sample per interval, with the busiest prefixes first."""
    totals: dict[str | None, tuple[int, int, int]] = {}
    totals_due = 0.0
    revision, sampled_at = client.sql("SELECT 1").revision, time.monotonic()
    while True:
        if time.monotonic() >= totals_due:
            started = time.monotonic()
            found = client.sql("SELECT * FROM prefixes(?)", [depth], stale=True, rows_max=PREFIXES_MAX)
            totals = {prefix: (keys, size, writes) for prefix, keys, size, writes in found}
            totals_due = started + TOTALS_SHARE * (time.monotonic() - started)
        time.sleep(max(0.0, sampled_at + interval - time.monotonic()))
        new = client.sql(_SINCE.format(depth=depth), [revision], stale=True, rows_max=PREFIXES_MAX)
        now = time.monotonic()
        seconds, revision, sampled_at = now - sampled_at, new.revision, now
        rates = {prefix: (writes / seconds, size / seconds) for prefix, writes, size in new}
        watchers: dict[str | None, int] = {}
        with suppress(EtcrayError):  # this needs permission to read all keys
            watchers = client.watchers(depth)
        rows = [
            Row(
                prefix,
                *rates.get(prefix, (0.0, 0.0)),
                watchers.get(prefix, 0),
                *totals.get(prefix, (0, 0, 0)),
            )
            for prefix in {*rates, *watchers, *totals}
        ]
        yield sorted(rows, key=lambda row: (*(-number for number in row[1:]), row.prefix or ""))


def lines_of(rows: list[Row]) -> list[str]:
    """Format the rows as a plain-text table."""
    cells = [TITLES, *map(cells_of, rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return [
        "  ".join(
            [line[0].ljust(widths[0]), *(c.rjust(w) for c, w in zip(line[1:], widths[1:], strict=True))]
        )
        for line in cells
    ]


def cells_of(row: Row) -> tuple[str, ...]:
    name = "(no text)" if row.prefix is None else harmless(row.prefix) or "(all keys)"
    if len(name) > NAME_CHARACTERS_MAX:
        name = name[: NAME_CHARACTERS_MAX - 1] + "…"
    return (
        name,
        f"{row.writes_per_second:.1f}",
        show_size(row.bytes_per_second),
        str(row.watchers),
        str(row.keys),
        show_size(row.size_bytes),
        str(row.writes),
    )


def _show(samples: Iterator[list[Row]], endpoint: str, health: _Health) -> None:
    from rich.console import Group
    from rich.live import Live
    from rich.text import Text

    def screen(rows: list[Row]) -> Group:
        lines = [Text(harmless(line), style) for line, style in alarm_lines(health.conditions())]
        return Group(*lines, _table(rows, endpoint))

    with Live(screen([]), auto_refresh=False, screen=True) as live:
        for rows in samples:
            live.update(screen(rows), refresh=True)


def _table(rows: list[Row], endpoint: str) -> Table:
    from rich.table import Table
    from rich.text import Text

    caption = "measuring" if not rows else "fastest-growing prefixes; Ctrl-C exits"
    table = Table(box=None, pad_edge=False, header_style="dim", title=endpoint, caption=caption)
    for title in TITLES:
        table.add_column(title, justify="left" if title == "prefix" else "right", no_wrap=True)
    for row in rows:
        style = "green" if row.writes_per_second else None
        table.add_row(*map(Text, cells_of(row)), style=style)
    return table
