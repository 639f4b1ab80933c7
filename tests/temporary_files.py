"""A pytest plugin: when all tests of a file have passed, it empties their `tmp_path` folders.

pytest's `tmp_path_retention_policy` is not used. It deletes the logs of a test that fails in its teardown, as
in `tests.failures`. It also gives the path to the next test, while a cluster of the module may still use it.
"""

from __future__ import annotations

import shutil
from collections.abc import Generator
from pathlib import Path

import pytest

FOLDERS = pytest.StashKey[set[Path]]()
FAILED = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Function) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    stash = item.getparent(pytest.File).stash
    if folder := item.funcargs.get("tmp_path"):
        stash.setdefault(FOLDERS, set()).add(folder)
    if report.failed:
        stash[FAILED] = True
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, bool, bool]:
    result = yield
    stash = item.getparent(pytest.File).stash
    if (nextitem is None or nextitem.path != item.path) and FAILED not in stash:
        for folder in stash.get(FOLDERS, ()):
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(exist_ok=True)  # so that no later test gets this path
    return result
