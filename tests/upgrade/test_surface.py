"""Programs that follow the manual of the released version go on working, also during its upgrade."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

import pytest

from tests.upgrade.releases import RELEASED, UNUSED_FIELD
from tests.upgrade.surface import REQUIRED, surface

pytestmark = pytest.mark.slow

CHANGED_DEFAULTS = ("Client.queue(retry_delay=0)",)
"""Each has an upgrade step in the changelog."""


def recorded(kind):
    return set(Path(__file__).with_name(f"{kind}_by_{RELEASED}.txt").read_text().splitlines())


@pytest.fixture(scope="module")
def offered() -> set[str]:
    return set(surface())


def test_everything_that_the_release_offered_is_there(offered: set[str]) -> None:
    released = recorded("offered")
    assert len(released) > 1_000
    gone = {line for line in released - offered if not line.startswith(REQUIRED) and UNUSED_FIELD not in line}
    gone = {line for line in gone if not line.endswith(CHANGED_DEFAULTS)}
    assert not gone, f"{len(gone)} that programs may use: {sorted(gone)[:20]}"


def test_no_call_has_to_say_more_than_before(offered: set[str]) -> None:
    released = recorded("offered")
    new = {line for line in offered - released if line.startswith(REQUIRED)}
    called = {line.removeprefix(REQUIRED).partition("(")[0] for line in new}
    assert not called & released, f"parameters without a default: {sorted(new)}"


def test_a_worker_has_every_name_that_the_release_sends() -> None:
    names = recorded("sent")
    assert len(names) > 100
    for module, name in (line.split(":") for line in sorted(names)):
        assert hasattr(import_module(module), name), f"{module}:{name}"
