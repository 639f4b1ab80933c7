"""The names of the history's copies: `history`, `history-2`, `history-3` and so on. A name is that of the
copy's actor and of its directory, and is never given to another copy."""

from __future__ import annotations

import re
from typing import Final

from etcray.protocol.spec import HISTORY_NAME, ClusterSpec, HistoryCopy

_NAME: Final = re.compile(rf"{HISTORY_NAME}(-(?P<number>[2-9]|[1-9][0-9]{{1,8}}))?")


def copy_name(number: int) -> str:
    return f"{HISTORY_NAME}-{number}" if number else HISTORY_NAME


def copy_number(name: str) -> int | None:
    """0 for the first copy; None if no copy can have this name."""
    match = _NAME.fullmatch(name)
    return None if match is None else int(match["number"] or 0)


def copies_of(cluster: ClusterSpec) -> tuple[HistoryCopy, ...]:
    """The cluster's history copies, oldest first."""
    if cluster.history is None:
        return ()
    return cluster.history_copies or (HistoryCopy(name=HISTORY_NAME, pin=cluster.history.pin),)
