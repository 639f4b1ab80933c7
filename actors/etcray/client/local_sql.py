"""`Client.duckdb()`: the history in a DuckDB connection of this process."""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import tempfile
import warnings
from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from etcray.client.sql import SqlResult
from etcray.support.job_paths import persistent_path
from etcray_storage.protocol.limits import HISTORY_QUERY_MILLISECONDS_MAX, HISTORY_RESULT_ROWS_MAX

if TYPE_CHECKING:
    from etcray_storage.query.views.exported import Connection

Directory = str | os.PathLike[str] | None

_LIMITS: Final = {"timeout": HISTORY_QUERY_MILLISECONDS_MAX / 1000, "rows_max": HISTORY_RESULT_ROWS_MAX}


class LocalCopy:
    """Exports the history, and opens the export. `sql` is the client's method."""

    def __init__(self, directory: Directory, show_secrets: bool) -> None:
        self._show_secrets = show_secrets
        self._directory = directory

    def run(self, sql: Callable[..., SqlResult]) -> Connection:
        from etcray.sql import export_files
        from etcray.sql.export import MASKED, Export
        from etcray_storage.query.views.exported import connect

        is_kept = self._directory is not None
        place = (
            nullcontext(str(persistent_path(self._directory or ".")))
            if is_kept
            else tempfile.TemporaryDirectory()
        )
        with place as path, export_files.opened(Path(path)) as directory:
            ask = partial(sql, show_secrets=self._show_secrets, **_LIMITS)
            export = Export(directory, ask, show_secrets=self._show_secrets)
            for _ in export.run(None, None):
                pass
            contents = export.contents()
            if directory.state.has_masked_secrets:
                warnings.warn(MASKED.format("show_secrets=True"), RuntimeWarning, stacklevel=3)
            if is_kept:
                directory.save_database(contents)
            return connect(contents, copies_rows=not is_kept)

    async def run_in_thread(self, sql: Callable[..., Coroutine[Any, Any, SqlResult]]) -> Connection:
        """Run like `run`, but in a thread. If the task is cancelled, the export ends at its current or next
        query."""
        loop = asyncio.get_running_loop()
        ended: concurrent.futures.Future[None] = concurrent.futures.Future()

        def ask(*arguments: Any, **options: Any) -> SqlResult:
            if ended.done():
                raise concurrent.futures.CancelledError
            answer = asyncio.run_coroutine_threadsafe(sql(*arguments, **options), loop)
            ended.add_done_callback(lambda _: answer.cancel())
            return answer.result()

        try:
            return await asyncio.to_thread(self.run, ask)
        finally:
            ended.set_result(None)
