"""The pytest plugin. pytest finds it by its entry point; it imports no server until a test asks for one."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from typing import TYPE_CHECKING, Final

import pytest

from etcray import own_release

if TYPE_CHECKING:
    from etcray.testing.server import LocalServer

PACKAGES: Final = ("etcray", "etcray_storage", "etcray_bench")


@pytest.fixture
def etcray_server() -> Iterator[LocalServer]:
    """An empty store that serves the etcd v3 API on a free port, from this process."""
    from etcray.testing.server import LocalServer

    with LocalServer() as server:
        yield server


class _PlainImporter:
    """Finds etcray's modules before pytest does. pytest rewrites the assertions in all packages that come
    with a plugin, which takes seconds, and makes code that is pickled for Ray depend on pytest."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        if name.partition(".")[0] not in PACKAGES:
            return None
        return own_release.FINDER.find_spec(name) or PathFinder.find_spec(name, path)


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    importer = _PlainImporter()
    sys.meta_path.insert(0, importer)
    early_config.add_cleanup(lambda: sys.meta_path.remove(importer))
