"""Keeps a process on the release with which it started, after an installation has replaced the files.

Many modules are imported only when they are first needed, which may be weeks after the start. So a wheel has
a copy of its sources in `ARCHIVE`, which each process reads once. While that file is unchanged, Python
imports as usual. Afterwards etcray's remaining modules come from the copy in memory, uncompiled.

An editable install has no archive, and always imports the files that are there.
"""

from __future__ import annotations

import io
import os
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

from etcray.moved import upgrade_error

ARCHIVE: Final = "sources.zip"
"""In this package's directory; `.build/compiled.py` writes it."""
PACKAGES: Final = ("etcray", "etcray_storage")


def keep() -> None:
    """Call it once, before any other module of etcray is imported."""
    try:
        finder = _Finder(os.path.join(os.path.dirname(__file__), ARCHIVE))
    except (FileNotFoundError, NotADirectoryError):
        return
    sys.meta_path.insert(0, finder)


def _stamp(status: os.stat_result) -> tuple[int, int, int]:
    return status.st_ino, status.st_size, status.st_mtime_ns


class _Finder:
    def __init__(self, path: str) -> None:
        self._path = path
        with open(path, "rb") as file:
            self._stamp = _stamp(os.fstat(file.fileno()))
            self._archive = file.read()

    def _is_replaced(self) -> bool:
        try:
            return _stamp(os.stat(self._path)) != self._stamp
        except OSError:  # pip removes the old files first
            return True

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name.partition(".")[0] not in PACKAGES or not self._is_replaced():
            return None
        import zipfile
        from importlib.util import spec_from_file_location

        stem = name.replace(".", "/")
        with zipfile.ZipFile(io.BytesIO(self._archive)) as archive:
            found = {f"{stem}.py", f"{stem}/__init__.py"}.intersection(archive.namelist())
            if not found:
                raise upgrade_error(name)
            (member,) = found
            source = archive.read(member)
        location = os.path.join(os.path.dirname(os.path.dirname(self._path)), member)
        return spec_from_file_location(
            name,
            location,
            loader=_Loader(source, location),  # type: ignore[arg-type]
            submodule_search_locations=None if member == f"{stem}.py" else [os.path.dirname(location)],
        )


class _Loader:
    def __init__(self, source: bytes, location: str) -> None:
        self._source = source
        self._location = location

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        exec(compile(self._source, self._location, "exec", dont_inherit=True), vars(module))
