"""Evaluates the constant expressions of statements, such as a bound on `committed_at`.

Opening a DuckDB instance takes as long as a small query, so these share one. It has no table, file or Python
function, so no query can leave anything in it for the next.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import pyarrow as pa

from etcray_storage.query.engine import QueryEngine, QueryFailedError, QueryParameters

MEMORY_MIB: Final = 16
TIMEOUT_MS: Final = 1_000


class Constants:
    def __init__(self) -> None:
        self._engine: QueryEngine | None = None
        self._opened_for: tuple[str, ...] = ()

    def value(self, sql: str, parameters: QueryParameters, time_zone: str, settings: Sequence[str]) -> Any:
        """The only value of a checked SELECT, or None if it fails. `settings` are trusted statements."""
        if (time_zone, *settings) != self._opened_for:
            self._close()
        try:
            if self._engine is None:
                self._engine = QueryEngine({}, settings, (), MEMORY_MIB, TIMEOUT_MS, time_zone)
                self._opened_for = (time_zone, *settings)
            return self._engine.run(sql, parameters, 1).read_all()[0][0].as_py()
        except (QueryFailedError, pa.ArrowException, OSError):
            self._close()  # some errors leave an instance unusable
            return None

    def _close(self) -> None:
        engine, self._engine = self._engine, None
        if engine is not None:
            engine.close()
