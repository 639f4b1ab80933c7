"""The options for quotas and automatic compaction, with etcd's meanings."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import Final

from etcray.errors import OptionsError
from etcray.protocol.spec import DEFAULT_UPKEEP, Upkeep
from etcray.support.quantities import OFF, Limit, parse_bytes, parse_count, parse_duration, settled
from etcray_storage.limits import MIB

QUOTA_BYTES_MIN: Final = 16 * MIB
"""An empty store takes some itself."""
PREFIX_QUOTAS_MAX: Final = 32
"""Each put looks at all of them."""
PERIODIC: Final = "periodic"
REVISION: Final = "revision"


def chosen(stored: Upkeep, quota: Limit, mode: str | None, retention: str | None) -> Upkeep:
    """Raises OptionsError."""
    if isinstance(quota, int) and quota <= 0:  # as in etcd
        quota = OFF if quota else DEFAULT_UPKEEP.quota_bytes
    upkeep = settled(stored, quota_bytes=quota)
    if 0 < upkeep.quota_bytes < QUOTA_BYTES_MIN:
        raise OptionsError(f"--quota-backend-bytes must be at least {QUOTA_BYTES_MIN // MIB}M, or off")
    if mode not in (None, PERIODIC, REVISION):
        raise OptionsError(f"--auto-compaction-mode must be {PERIODIC} or {REVISION}, not {mode!r}")
    if retention is None:
        if (mode == PERIODIC and stored.keep_revisions) or (mode == REVISION and stored.keep_seconds):
            raise OptionsError("changing --auto-compaction-mode needs --auto-compaction-retention")
        return upkeep
    if mode == REVISION:
        return settled(upkeep, keep_revisions=parse_count(retention), keep_seconds=0)
    return settled(upkeep, keep_seconds=parse_span(retention), keep_revisions=0)


def prefix_quotas(stored: tuple[tuple[str, int], ...], said: Sequence[str]) -> tuple[tuple[str, int], ...]:
    """PREFIX=SIZE each: those that are not named stay as they are stored. PREFIX=off ends one, and `off` all.
    Raises OptionsError."""
    quotas = dict(stored)
    for one in said:
        if one == OFF:
            quotas.clear()
            continue
        prefix, equals, size = one.rpartition("=")
        if not equals or not prefix:
            raise OptionsError(f"--quota-prefix must be PREFIX=SIZE, such as /jobs/=500M, not {one!r}")
        quotas.pop(prefix, None)
        if size != OFF:
            quotas[prefix] = parse_bytes(size)
            if not quotas[prefix]:
                raise OptionsError(f"--quota-prefix {one} would reject every put: use a size above 0, or off")
    if len(quotas) > PREFIX_QUOTAS_MAX:
        raise OptionsError(
            f"--quota-prefix: at most {PREFIX_QUOTAS_MAX} prefixes may have a quota, not {len(quotas)}"
        )
    return tuple(sorted(quotas.items()))


def parse_span(text: str) -> int:
    """As etcd reads it: a Go duration, or a number of hours. Raises OptionsError."""
    try:
        return math.ceil(parse_duration(text + "h" if re.fullmatch(r"[\d.]+", text.strip()) else text))
    except OptionsError as error:
        raise OptionsError(
            "--auto-compaction-retention must be a number of hours or a duration such as 1h30m, not "
            f"{text!r}; with --auto-compaction-mode {REVISION} it is a number of revisions"
        ) from error
