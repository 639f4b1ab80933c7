"""The options for automatic compaction, with etcd's meanings, and `auto` for the default."""

from __future__ import annotations

import math
import re
from typing import Final

from etcray.errors import OptionsError
from etcray.protocol.spec import Upkeep
from etcray.support.quantities import parse_count, parse_duration, show_seconds, with_fields

PERIODIC: Final = "periodic"
REVISION: Final = "revision"
AUTO: Final = "auto"


def mode_of(upkeep: Upkeep) -> str:
    return REVISION if upkeep.is_by_revision or upkeep.keep_revisions else PERIODIC


def with_compaction(stored: Upkeep, mode: str | None, retention: str | None) -> Upkeep:
    """A retention without a mode is read in the stored mode. Raises OptionsError."""
    if mode not in (None, PERIODIC, REVISION):
        raise OptionsError(f"--auto-compaction-mode must be {PERIODIC} or {REVISION}, not {mode!r}")
    mode = mode or mode_of(stored)
    if retention is None:
        if mode == mode_of(stored):
            return stored
        if stored.keep_revisions or stored.keep_seconds:
            raise OptionsError("changing --auto-compaction-mode needs --auto-compaction-retention")
        return with_fields(stored, is_by_revision=mode == REVISION)
    is_auto = retention.strip().lower() == AUTO
    kept = 0 if is_auto else parse_count(retention) if mode == REVISION else parse_span(retention)
    return with_fields(
        stored,
        keep_revisions=kept if mode == REVISION else 0,
        keep_seconds=kept if mode == PERIODIC else 0,
        is_by_revision=mode == REVISION and not kept,
        keeps_all=not kept and not is_auto,
    )


def settings(upkeep: Upkeep) -> dict[str, str]:
    """The compaction settings as text, by option name."""
    kept = show_seconds(upkeep.keep_seconds) if upkeep.keep_seconds else str(upkeep.keep_revisions)
    retention = AUTO if upkeep.compacts_when_needed else kept
    return {"auto-compaction-mode": mode_of(upkeep), "auto-compaction-retention": retention}


def parse_span(text: str) -> int:
    """Parses a Go duration or a number of hours, as etcd does, into seconds. Raises OptionsError."""
    try:
        return math.ceil(parse_duration(text + "h" if re.fullmatch(r"[\d.]+", text.strip()) else text))
    except OptionsError as error:
        raise OptionsError(
            f"--auto-compaction-retention: {error}. A plain number is a number of hours, or of revisions "
            f"with --auto-compaction-mode {REVISION}"
        ) from error
