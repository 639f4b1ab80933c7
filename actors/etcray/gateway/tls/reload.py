"""A gateway's TLS files: reloaded when they change, with warnings about what an operator has to fix.

The three parts (server certificate with key, trusted CAs, revocation list) are reloaded independently. A part
that is unusable keeps its last good content, so a half-finished renewal neither locks clients out nor holds
back a revocation.
"""

from __future__ import annotations

import ssl
import threading
import time
from collections.abc import Callable
from typing import Final

from etcray.gateway.tls.context import expiry_warnings, parts_of, read_files, server_context
from etcray.gateway.tls.validity import server_problem
from etcray.protocol.spec import ClientTls
from etcray.support.event_log import Note
from etcray.support.tls_files import TlsFileError, stamps_of

POLL_SECONDS: Final = 1.0
"""How often the files are checked while no client connects."""
EXPIRY_SECONDS: Final = 60.0
"""How often their dates are checked while they do not change."""
REPEAT_SECONDS: Final = 3_600.0
"""The interval at which a warning is repeated while its cause lasts."""


class ServerTls:
    """Shared by all ports of a gateway. Thread-safe."""

    def __init__(self, settings: ClientTls, clock: Callable[[], float] = time.time) -> None:
        """Raises TlsFileError."""
        self.settings = settings
        self._clock = clock
        self._lock = threading.Lock()
        self._paths = [path for part in parts_of(settings) for path in part]
        self._stamps = stamps_of(self._paths)
        self._contents = read_files(settings)
        """The contents in use."""
        self._context = server_context(settings, self._contents)
        self._problems: list[str] = []
        """Why changed files could not be loaded."""
        self._reloaded: set[str] = set()
        """Reloaded paths that are not logged yet."""
        self._expiry: list[str] = []
        self.certificate_problem = server_problem(self._contents.cert, clock())
        self._polled_at = self._dated_at = float("-inf")
        self._warned_at: dict[str, float] = {}

    @property
    def warnings(self) -> tuple[str, ...]:
        """Return the warnings of the last `poll`. Every user may read them, so they omit the directories."""
        warnings = list(self._warned_at)
        for path in self._paths:
            warnings = [one.replace(path, path.rpartition("/")[2]) for one in warnings]
        return tuple(warnings)

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection, after reloading changed files."""
        with self._lock:
            self._reload()
            return self._context

    def poll(self, note: Note) -> None:
        """Log reloads and warnings. Call it often, from one thread."""
        now = self._clock()
        if 0 <= now - self._polled_at < POLL_SECONDS:
            return
        self._polled_at = now
        with self._lock:
            self._reload(retry=bool(self._problems))
            contents, problems, reloaded = self._contents, self._problems, self._reloaded
            self._reloaded = set()
        if reloaded:
            note("tls_reloaded", files=",".join(sorted(reloaded)))
        if reloaded or not 0 <= now - self._dated_at < EXPIRY_SECONDS:
            self._expiry, self._dated_at = expiry_warnings(self.settings, contents, now), now
            self.certificate_problem = server_problem(contents.cert, now)
        warned_at = {}
        for warning in (*problems, *self._expiry):
            warned_at[warning] = self._warned_at.get(warning, float("-inf"))
            if now - warned_at[warning] >= REPEAT_SECONDS:
                warned_at[warning] = now
                note("tls_warning", reason=warning)
        self._warned_at = warned_at

    def _reload(self, *, retry: bool = False) -> None:
        """With `retry`, reload even if no file has changed: a read may have failed for lack of
        descriptors."""
        stamps = stamps_of(self._paths)
        if stamps == self._stamps and not retry:
            return
        self._stamps, self._problems = stamps, []
        for part, paths in enumerate(parts_of(self.settings)):
            try:
                contents = read_files(self.settings, self._contents, part)
                if contents != self._contents:
                    self._context = server_context(self.settings, contents)
                    self._contents = contents
                    self._reloaded.update(paths)
            except TlsFileError as error:
                self._problems.append(f"{error}; still using the previous {' and '.join(paths)}")
