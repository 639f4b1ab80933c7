"""Keeps a process on the release with which it started, after an installation has replaced the files.

Many modules are imported only when they are first needed, which may be weeks after the start. So a wheel has
a copy of its modules in `ARCHIVE`, which each process reads once. While that file is unchanged, Python
imports as usual. Afterwards etcray's remaining modules come from the copy in memory.

The copy has the compiled modules too, because a process must have all of them or none: a plain class cannot
inherit from a compiled one. For the same reason, a process that starts in the middle of an installation uses
the copy if a compiled module is still missing. If it found no copy, its next import fails once one appears.

An editable install has no archive, and always imports the files that are there.
"""

from __future__ import annotations

import marshal
import os
import sys
import zlib
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from types import ModuleType
from typing import Final

ARCHIVE: Final = "release.marshal"
"""In this package's directory: a dictionary from each module's path to its compressed content. Unlike a ZIP
file, it needs no further import. `.build/compiled.py` writes it."""
PACKAGES: Final = ("etcray", "etcray_storage")

_SITE: Final = os.path.dirname(os.path.dirname(__file__))
_PATH: Final = os.path.join(os.path.dirname(__file__), ARCHIVE)
_COMPILED: Final = EXTENSION_SUFFIXES[0]
_STARTED_TOO_EARLY: Final = "etcray was being installed when this program started. Start the program again"


def keep() -> None:
    """Call it once, before any other module of etcray is imported."""
    sys.meta_path.insert(0, FINDER)


def _stamp() -> tuple[int, int, int] | None:
    """Changes when the archive is replaced. None if there is no archive."""
    try:
        status = os.stat(_PATH)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns


class _Finder:
    def __init__(self) -> None:
        self._stamp = _stamp()
        self._members: dict[str, bytes] = {}
        if self._stamp is not None:
            try:
                with open(_PATH, "rb") as file:
                    self._members = marshal.load(file)
            except (FileNotFoundError, EOFError) as error:
                raise ImportError(_STARTED_TOO_EARLY) from error
        libraries = [member for member in self._members if member.endswith(_COMPILED)]
        self._was_complete = all(os.path.exists(os.path.join(_SITE, member)) for member in libraries)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        stem = name.replace(".", "/")
        # The compiled modules share a few libraries, which are beside the packages.
        if name.partition(".")[0] not in PACKAGES and stem + _COMPILED not in self._members:
            return None
        if self._was_complete and _stamp() == self._stamp:
            return None
        if not self._members:
            raise ImportError(_STARTED_TOO_EARLY)
        candidates = (stem + _COMPILED, f"{stem}.py", f"{stem}/__init__.py")
        member = next((one for one in candidates if one in self._members), None)
        if member is None:
            raise ModuleNotFoundError(
                f"etcray was upgraded while this program was running, and only one of the two versions has "
                f"{name}. Start the program again; its `map` jobs then resume"
            )
        from importlib.util import spec_from_file_location

        location = os.path.join(_SITE, member)
        kind = _CompiledLoader if member.endswith(_COMPILED) else _SourceLoader
        return spec_from_file_location(
            name,
            location,
            loader=kind(name, location, zlib.decompress(self._members[member])),  # type: ignore[arg-type]
            submodule_search_locations=[os.path.dirname(location)] if member == candidates[-1] else None,
        )


class _SourceLoader:
    def __init__(self, name: str, location: str, content: bytes) -> None:
        self._location = location
        self._content = content

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        exec(compile(self._content, self._location, "exec", dont_inherit=True), vars(module))


class _CompiledLoader(ExtensionFileLoader):
    def __init__(self, name: str, location: str, content: bytes) -> None:
        super().__init__(name, location)
        self._content = content

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """A library can be loaded only from a file, which is not needed afterwards."""
        import tempfile

        with tempfile.NamedTemporaryFile(prefix=f"{spec.name}-", suffix=_COMPILED) as file:
            file.write(self._content)
            file.flush()
            self._content = b""
            module = super().create_module(ModuleSpec(spec.name, self, origin=file.name))
        module.__file__ = spec.origin
        return module


FINDER: Final = _Finder()
