"""Parses the two ends of a range of the history, as `etcray log` and `etcray diff` take them."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime, time, timedelta
from typing import Final

from etcray.errors import OptionsError
from etcray.support.quantities import parse_seconds
from etcray_storage.lineage import ALL_REVISIONS

Moment = int | datetime
"""A revision, or a time with its zone."""

_TIME_OF_DAY: Final = re.compile(r"\d\d?:\d\d[\d:.]*")
_DAY: Final = timedelta(days=1)


def parse_range(since: str | None, until: str | None, now: datetime) -> tuple[Moment | None, Moment | None]:
    """`now` is the local time, without a zone. A time of day is its last occurrence for `since`, and the next
    one after that for `until`. Raises OptionsError."""
    first = None if since is None else _parse(since, now - _DAY, now)
    is_time = isinstance(first, datetime)
    after = first.replace(tzinfo=None) if isinstance(first, datetime) else now - _DAY
    last = None if until is None else _parse(until, after - timedelta.resolution * is_time, now)
    if first is not None and type(first) is type(last) and last < first:  # type: ignore[operator]
        raise OptionsError(f"the range ends before it begins: {text_of(first)} to {text_of(last)}")
    return first, last


def text_of(moment: Moment | None) -> str:
    if isinstance(moment, datetime):
        return moment.isoformat(sep=" ", timespec="seconds")
    return "now" if moment is None else f"revision {moment}"


def _parse(text: str, after: datetime, now: datetime) -> Moment:
    """Parse a moment. A time of day means its first occurrence after `after`."""
    with suppress(ValueError, OverflowError, OSError, OptionsError):
        if text.isdecimal():
            if int(text) <= ALL_REVISIONS:
                return int(text)
        elif _TIME_OF_DAY.fullmatch(text):
            found = datetime.combine(after.date(), time.fromisoformat("0" * (text[1] == ":") + text))
            return (found if found > after else found + _DAY).astimezone()
        elif "-" in text:
            return datetime.fromisoformat(text).astimezone()
        else:
            return (now.astimezone() - timedelta(seconds=parse_seconds(text))).astimezone()
    raise OptionsError(
        f"{text!r} is neither a revision, a time such as 14:00 or '2026-12-20 14:00', nor an age such as 10m"
    )
