"""Parses the two ends of a range of the history, as `etcray log` and `etcray diff` take them."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime

from etcray.errors import OptionsError
from etcray.support.times import parse_time
from etcray_storage.lineage import ALL_REVISIONS

Moment = int | datetime
"""A revision, or a time with its zone."""


def parse_range(since: str | None, until: str | None, now: datetime) -> tuple[Moment | None, Moment | None]:
    """`now` is the local time, without a zone. A time of day is its last occurrence for `since`, and the next
    one after that for `until`. Raises OptionsError."""
    first = None if since is None else _parse(since, now, None)
    last = None if until is None else _parse(until, now, first if isinstance(first, datetime) else None)
    if first is not None and type(first) is type(last) and last < first:  # type: ignore[operator]
        raise OptionsError(f"the range ends before it begins: {text_of(first)} to {text_of(last)}")
    return first, last


def text_of(moment: Moment | None) -> str:
    if isinstance(moment, datetime):
        return moment.isoformat(sep=" ", timespec="seconds")
    return "now" if moment is None else f"revision {moment}"


def _parse(text: str, now: datetime, not_before: datetime | None) -> Moment:
    with suppress(ValueError):
        if not text.isdecimal():
            return parse_time(text, now, not_before)
        if int(text) < ALL_REVISIONS:
            return int(text)
    raise OptionsError(
        f"{text!r} is neither a revision, a time such as 14:00 or '2026-12-20 14:00', nor an age such as 10m"
    )
