"""Keeps libraries from importing optional packages that this process does not use.

Ray, Arrow and DuckDB import several large packages if they are installed. Each costs about a tenth of a
second and 10 to 30 MiB, in every actor.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from threading import get_ident


class _Hider:
    def __init__(self, names: tuple[str, ...], thread: int | None) -> None:
        self._names = names
        self._thread = thread

    def find_spec(self, fullname: str, _path: object, _target: object = None, /) -> None:
        if fullname in self._names and self._thread in (None, get_ident()):
            raise ModuleNotFoundError(f"etcray does not load {fullname} here", name=fullname)


def hide(*names: str) -> None:
    """From now on these packages appear not to be installed, unless they are imported already. Only for a
    process that runs no user's code."""
    sys.meta_path = [_Hider(names, None), *sys.meta_path]


@contextmanager
def hidden(*names: str) -> Iterator[None]:
    """Like `hide`, for this thread during the block."""
    hider = _Hider(names, get_ident())
    sys.meta_path = [hider, *sys.meta_path]  # a new list, because another thread may be importing
    try:
        yield
    finally:
        sys.meta_path = [finder for finder in sys.meta_path if finder is not hider]
