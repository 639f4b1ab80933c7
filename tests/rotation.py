"""A pytest plugin that limits the time of the tests in rotation, for CI.

With `--rotate`, the other tests run first, and always. Those that `tests/rings.py` marks `rotating` follow in
an order that the commit decides, and are skipped once the time is up. A running test is not stopped.
"""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Generator
from typing import Final

import pytest

from tests import rings

SKIP_REASON: Final = "in rotation: the time is up"

# CI ends its output with this file. Removed, because a pytest within a test has a rotation of its own.
SUMMARY: Final = os.environ.pop("ETCRAY_TEST_ROTATIONS", None)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rotate", type=float, metavar="SECONDS", help="start tests in rotation only so long")
    parser.addoption(
        "--rotate-until", type=float, default=0, metavar="UNIX_TIME", help="and after that, until this time"
    )


def pytest_configure(config: pytest.Config) -> None:
    if (seconds := config.getoption("--rotate", None)) is not None:
        if config.getoption("numprocesses", None):
            raise pytest.UsageError("--rotate cannot be combined with -n")
        config.pluginmanager.register(Rotation(seconds, config.getoption("--rotate-until")))
    elif config.getoption("--rotate-until", 0):
        raise pytest.UsageError("--rotate-until needs --rotate")


def _rank(name: str) -> bytes:
    return hashlib.sha256(f"{rings.sample_choice()} {name}".encode()).digest()


class Rotation:
    def __init__(self, seconds: float, until: float) -> None:
        self._seconds, self._until = seconds, until
        self._begun = self._left_out = 0

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> Generator[None]:
        """The tests of a file share clusters, so they stay together. In ring 3 they do not, because a single
        file can take longer than all the time."""
        yield
        if config.getoption("--long", False):
            items.sort(key=lambda item: _rank(item.nodeid) if item.get_closest_marker("rotating") else b"")
        else:
            files = {item.path: item.nodeid.partition("::")[0] for item in items}
            ranks = {path: _rank(name) for path, name in files.items() if name.startswith(rings.ROTATING)}
            items.sort(key=lambda item: ranks.get(item.path, b""))

    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """pytest calls this after it has looked at the test's own skip markers, and before its fixtures."""
        if not item.get_closest_marker("rotating"):
            return
        if not self._begun:
            self._until = max(self._until, time.time() + self._seconds)
        elif time.time() >= self._until:
            self._left_out += 1
            pytest.skip(SKIP_REASON)
        self._begun += 1

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        line = (
            f"{self._begun} of {self._begun + self._left_out} tests in rotation ran, of "
            f"-m '{terminalreporter.config.option.markexpr}'; "
            f"{rings.SAMPLE_VARIABLE}={rings.sample_choice()} repeats their order"
        )
        terminalreporter.write_line(line)
        if SUMMARY:
            with open(SUMMARY, "a") as file:
                print(line, file=file)
