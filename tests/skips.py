"""A pytest plugin: with ETCRAY_TEST_NO_SKIPS=1, as in CI, a test that lacks a program or a right fails."""

from __future__ import annotations

import os
from collections.abc import Generator
from typing import Final

import pytest

VARIABLE: Final = "ETCRAY_TEST_NO_SKIPS"

EXPECTED: Final = (
    # Cases for one of several releases of etcd; a newer one runs them.
    "etcd 3.4 has no AuthStatus",
    "3.4 cannot only count",
    "3.4's watch has no --progress-notify",
    "this release cannot bump revisions",
    # Cases for a newer Ray than the oldest that etcray supports.
    "Serve before 2.55 has no",
)
"""How the reasons of the skips begin that CI does not avoid."""


def _fail_if_unexpected(report: pytest.TestReport | pytest.CollectReport) -> None:
    if os.environ.get(VARIABLE) == "1" and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith(EXPECTED):
            report.outcome, report.longrepr = "failed", f"unexpected skip ({VARIABLE}=1): {reason}"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _fail_if_unexpected(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_if_unexpected(report)
    return report
