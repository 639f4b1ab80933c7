# etcray: pure
"""The gaps of each key, when retention differs by prefix. A key has those of its longest listed prefix."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from etcray_storage.history.horizons import Horizons, horizon_of
from etcray_storage.history.rows import Gap, merged

PrefixGaps: TypeAlias = Sequence[tuple[bytes, Sequence[Gap]]]
"""They are ordered by prefix, and the first prefix is empty."""


def of_all_keys(gaps: Sequence[Gap]) -> PrefixGaps:
    return [(b"", gaps)]


def before_horizons(horizons: Horizons) -> PrefixGaps:
    listed = ((prefix, horizon_of(horizons, prefix)) for prefix in sorted({b"", *dict(horizons)}))
    return [(prefix, [Gap(1, horizon - 1)] if horizon > 1 else []) for prefix, horizon in listed]


def joined(*several: PrefixGaps) -> PrefixGaps:
    """For each key, the gaps that it has in any of these."""
    prefixes = sorted({prefix for listed in several for prefix, _ in listed})
    return [(one, merged(gap for listed in several for gap in _gaps_of(listed, one))) for one in prefixes]


def _gaps_of(listed: PrefixGaps, key: bytes) -> Sequence[Gap]:
    return next(gaps for prefix, gaps in reversed(listed) if key.startswith(prefix))
