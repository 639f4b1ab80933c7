"""Gathers the table `raft_events` from the members. Each answers for itself, so it needs no quorum."""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import msgspec
import pyarrow as pa

from etcray.history.links import MemberLinks
from etcray.protocol.methods import Kind
from etcray.protocol.raft_events import EventRow, decode_reply, rows_of
from etcray.transport.link import MemberUnreachableError
from etcray_storage.history.rows import RAFT_EVENTS_SCHEMA
from etcray_storage.protocol.types import MemberId

CALL_SECONDS: Final = 3.0
"""How long a member may take. It gets at most half of the query's time, so that the others are shown."""
CALLS_MAX: Final = 32
"""The members that are asked at once."""

MISSING: Final = "missing"


def gather(links: MemberLinks, members: Mapping[str, MemberId], deadline: float) -> tuple[pa.Table, str]:
    """The table, and a warning if a member is missing from it. A query's filter may hide that member's row,
    but not the warning."""
    ends_at = min(time.monotonic() + CALL_SECONDS, (time.monotonic() + deadline) / 2)

    def ask(name: str) -> list[str] | EventRow:
        try:
            seconds = max(ends_at - time.monotonic(), 0.0)
            return decode_reply(links.call(members[name], Kind.RAFT_EVENTS, b"", seconds)).lines
        except MemberUnreachableError as error:
            reason = f"it is down, out of reach, or older than release 0.4 ({error})"
            return EventRow(time=None, member=name, event=MISSING, reason=reason)

    with ThreadPoolExecutor(CALLS_MAX, "raft-events") as pool:
        answers = list(pool.map(ask, sorted(members)))
    missing = [one for one in answers if isinstance(one, EventRow)]
    rows = [*rows_of(line for one in answers if isinstance(one, list) for line in one), *missing]
    table = pa.Table.from_pylist(
        [{"position": position, **msgspec.structs.asdict(row)} for position, row in enumerate(rows, 1)],
        schema=RAFT_EVENTS_SCHEMA,
    )
    if not missing:
        return table, ""
    return table, (
        f"raft_events lacks the events of {', '.join(row.member for row in missing)}: a member that is down, "
        "out of reach or older than release 0.4 cannot be asked. `etcray logs` reads its files"
    )
