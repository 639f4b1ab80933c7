"""The sentences for a query's warnings and failures."""

from __future__ import annotations

from typing import Final

from etcray_storage.protocol.limits import MIB
from etcray_storage.query.checking.dialect import Dialect
from etcray_storage.query.engine import Failure, QueryFailedError
from etcray_storage.query.messages import CANCELLED, INVALID, OUT_OF_MEMORY, REFUSED, RETENTION, TIMEOUT, Run
from etcray_storage.query.views.schema import RETENTION_MARK, WITHHELD_MARK, refusal_in

IN_THE_FUTURE: Final = "it is in the future"
BEING_COPIED: Final = "keys are being copied from another cluster, which never had this state"
NO_AUDIT_LOG: Final = "requests are not kept: `etcray up --audit 1G` enables an audit log of that size"
NO_MEMBER: Final = "the tables leases and members are unavailable: no member responds"
NO_LOG_ENTRIES: Final = "the log entries were not fetched"


def dropped(revision: int) -> str:
    return f"revision {revision} was dropped by retention before the query began: retry"


def only_of(run: Run) -> str:
    """The end of a sentence about a gap that only some keys have."""
    if not run.dropped:
        return ""
    return (
        f". Retention has dropped old revisions of {run.dropped}; a query that selects only keys with a "
        "longer retention reaches further back"
    )


def explained(error: QueryFailedError, run: Run, dialect: Dialect, *, is_cancelled: bool) -> tuple[str, str]:
    """The answer's error code and message."""
    message, query = str(error), run.query
    if error.failure is Failure.INTERRUPTED and is_cancelled:
        return CANCELLED, "the query was cancelled"
    if error.failure is Failure.INTERRUPTED:
        return (
            TIMEOUT,
            f"the query timed out after {query.timeout_ms} ms: raise the timeout, or simplify it",
        )
    if error.failure is Failure.OUT_OF_MEMORY:
        first_line = message.partition("\n")[0]  # then comes advice about settings, which are locked here
        return OUT_OF_MEMORY, (
            f"the query exceeded its memory limit of {run.memory_mib} MiB, with "
            f"{run.spill_bytes // MIB} MiB to spill to: select fewer keys, revisions or values, use "
            "md5(value) in place of large values, or raise "
            f"--sql-memory-bytes or --sql-spill-bytes ({first_line})"
        )
    if error.failure is Failure.DENIED:
        return REFUSED, f"queries may only read the history tables: {message}"
    if run.query.withheld and WITHHELD_MARK in message:
        return REFUSED, run.query.withheld
    if RETENTION_MARK in message:
        return RETENTION, refusal_in(message) + (only_of(run) if "revisions 1 to" in message else "")
    return INVALID, dialect.explained(message)
