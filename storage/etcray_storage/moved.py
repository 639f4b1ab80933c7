"""Keeps this package's released module names importable, also in a program that never imports `etcray`."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    "etcray_storage.child_environment": "etcray_storage.support.child_environment",
    "etcray_storage.compiled": "etcray_storage.support.compiled",
    "etcray_storage.extents": "etcray_storage.revisions.extents",
    "etcray_storage.field_changes": "etcray_storage.query.changes.field_changes",
    "etcray_storage.hidden_packages": "etcray_storage.support.hidden_packages",
    "etcray_storage.histogram": "etcray_storage.support.histogram",
    "etcray_storage.progress": "etcray_storage.support.progress",
    "etcray_storage.query.postgres": "etcray_storage.addons.postgres",
    "etcray_storage.query_limits": "etcray_storage.query.limits",
    "etcray_storage.timeline": "etcray_storage.revisions.timeline",
    "etcray_storage.urls": "etcray_storage.files.urls",
}


def renamed(module: str, names: dict[str, str]) -> str | None:
    """A package's entry in `names` also covers the modules below it. None if no entry covers the module."""
    entry = module
    while entry and entry not in names:
        entry = entry.rpartition(".")[0]
    return names[entry] + module.removeprefix(entry) if entry else None


class Importer:
    """A finder, and the loader of what it finds. It comes before Python's own finders, which would load a
    second copy of each module in a moved package."""

    def __init__(self, moved: dict[str, str]) -> None:
        self._moved = moved

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if renamed(name, self._moved) else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(str(renamed(module.__name__, self._moved)))
