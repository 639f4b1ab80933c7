"""Programs that follow the manual of the released version go on working, also during its upgrade."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

import pytest

from tests.upgrade.releases import RELEASED
from tests.upgrade.surface import REQUIRED, surface

NEVER_PICKLED = {"etcray.addons.following:SourceThread"}
"""`sent` finds more names than are sent. The history's actor only returns this class to its own service."""

CHANGED_DEFAULTS = {
    "etcray.Cluster.launch(history=True)",
    "etcray.config.options.LaunchOptions(bump_revision=0)",
}
"""Defaults that were unsafe. The changelog has an upgrade step for each."""


def recorded(kind):
    return set(Path(__file__).with_name(f"{kind}_by_{RELEASED}.txt").read_text().splitlines())


@pytest.fixture(scope="module")
def offered() -> set[str]:
    return set(surface())


def test_everything_that_the_release_offered_is_there(offered: set[str]) -> None:
    released = recorded("offered")
    assert len(released) > 1_000
    gone = {line for line in released - offered - CHANGED_DEFAULTS if not line.startswith(REQUIRED)}
    assert not gone, f"{len(gone)} that programs may use: {sorted(gone)[:20]}"


def test_no_call_has_to_say_more_than_before(offered: set[str]) -> None:
    released = recorded("offered")
    new = {line for line in offered - released if line.startswith(REQUIRED)}
    called = {line.removeprefix(REQUIRED).partition("(")[0] for line in new}
    assert not called & released, f"parameters without a default: {sorted(new)}"


def test_a_worker_has_every_name_that_the_release_sends() -> None:
    names = recorded("sent")
    assert len(names) > 100
    for module, name in (line.split(":") for line in sorted(names - NEVER_PICKLED)):
        assert hasattr(import_module(module), name), f"{module}:{name}"
