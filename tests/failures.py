"""A pytest plugin: a test fails if an actor dies or an internal error is logged, unless the test declared it.

`etcray_bench.failures` has the rules, and the functions with which tests declare what they inject. The check
follows the teardown, when a test's own clusters have written their last events.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Generator

import pytest

from etcray.support.event_log import FAILURE_LOG, ErrorHandler, Value, add_to_failure_log
from etcray_bench.failures import UnexpectedFailureError, Watch

WATCH = pytest.StashKey[Watch]()


def _note(event: str, **fields: Value) -> None:
    add_to_failure_log(time.time(), "pytest", event, fields)


def pytest_configure(config: pytest.Config) -> None:
    os.environ.pop(FAILURE_LOG, None)  # each worker of xdist, and each pytest within a test, has its own
    config.stash[WATCH] = Watch()
    config.add_cleanup(config.stash[WATCH].close)
    logging.getLogger().addHandler(ErrorHandler(_note))  # for gateways in this process


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    try:
        return (yield)
    finally:
        try:
            item.config.stash[WATCH].check_and_reset()
        except UnexpectedFailureError as error:
            advice = "If the test injects this, declare it: see etcray_bench.failures"
            raise pytest.fail.Exception(f"{error}\n{advice}", pytrace=False) from None
