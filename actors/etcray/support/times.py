"""Parses the times that options take."""

from __future__ import annotations

import re
from datetime import datetime, time, timedelta
from typing import Final

from etcray.errors import OptionsError
from etcray.support.quantities import parse_seconds

_TIME_OF_DAY: Final = re.compile(r"\d\d?:\d\d.*")
_UTC: Final = re.compile(r"\s*(utc|gmt|z)$", re.IGNORECASE)
_AGE: Final = re.compile(r"now\s*-(.*)|(.*) ago|([^-:]*[a-y])", re.IGNORECASE)
_DAY: Final = timedelta(days=1)


def parse_time(text: str, now: datetime, not_before: datetime | None = None) -> datetime:
    """A date and time, a time of day, an age or `now`, in the local zone. A time without a zone is local. A
    time of day is its first occurrence from `not_before` on, or else its last one. Raises ValueError."""
    text = _UTC.sub("+00:00", text.strip())
    try:
        if text.lower() == "now":
            return now.astimezone()
        if age := _AGE.fullmatch(text):
            duration = "".join(age.groups(""))
            return (now.astimezone() - timedelta(seconds=parse_seconds(duration))).astimezone()
        if not _TIME_OF_DAY.fullmatch(text):
            return datetime.fromisoformat(text.upper()).astimezone()
        clock, near = (
            time.fromisoformat(("0" if text[1] == ":" else "") + text),
            (not_before or now).astimezone(),
        )
        day = near.astimezone(clock.tzinfo).date()
        before, same, after = (datetime.combine(day + n * _DAY, clock).astimezone() for n in (-1, 0, 1))
    except (OverflowError, OSError, OptionsError) as error:
        raise ValueError(f"{text!r} is no time") from error
    if not_before is None:
        return same if same <= near else before
    return same if same >= near else after
