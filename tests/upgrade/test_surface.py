"""What was offered is offered: programs written against a released version go on working."""

from __future__ import annotations

import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from etcray.errors import OptionsError
from etcray.moved import MOVED, REMOVED, former_name
from etcray.tuning import without_effect
from tests.upgrade.modules import lines_of
from tests.upgrade.releases import ROLLING
from tests.upgrade.surface import REQUIRED, surface

RELEASED = sorted(Path(__file__).parent.glob("offered_by_*.txt"))
IMPORTABLE = sorted(Path(__file__).parent.glob("importable_by_*.txt"))


@pytest.fixture(scope="module")
def offered() -> set[str]:
    return set(surface())


@pytest.mark.parametrize("file", RELEASED, ids=lambda file: file.stem)
def test_everything_that_a_release_offered_is_there(file: Path, offered: set[str]) -> None:
    released = set(file.read_text().splitlines())
    assert len(released) > 1_000
    gone = {line for line in released - offered if not line.startswith(REQUIRED)}
    assert not gone, f"{len(gone)} that programs may use: {sorted(gone)[:20]}"


@pytest.mark.parametrize("file", RELEASED, ids=lambda file: file.stem)
def test_no_call_has_to_say_more_than_before(file: Path, offered: set[str]) -> None:
    released = set(file.read_text().splitlines())
    new = {line for line in offered - released if line.startswith(REQUIRED)}
    called = {line.removeprefix(REQUIRED).partition("(")[0] for line in new}
    assert not called & released, f"parameters without a default: {sorted(new)}"


DIFFERENCES = {
    "8399d82": (
        # None now: the stored value, or for a new cluster the same.
        r"Cluster\.launch\((gateways=1|listen='127.0.0.1:2379')\)",
        # None now: it waits for as long as the start makes progress.
        r"Cluster\.(launch|wait_ready)\(timeout=60.0\)",
        # The launcher's own helpers and removed tuning choices, which 7824fbb did not have any more.
        r"etcray.cluster:(NAME|NODES_IN_WORDS|READY_SECONDS|STOP_SECONDS|describe_problems|hopeless)\b",
        r"etcray.spec:gateway_actor_name\(index=\)",
        r"etcray.tuning:(Tuning|tuned).(connections_lent|gateways_in|transport)",
    ),
    # The options also serve `etcray up` and `configure`, where None keeps the stored value.
    "7824fbb": (r"LaunchOptions\(history=True\)",),
    "2d906fa4": (
        # True, as in both earlier releases; a launch warns if that changes the stored value.
        r"Cluster\.launch\(history=None\)",
        # That of a new cluster; the old one applies when an old spec is decoded.
        r"Upkeep\(cluster_version=1\)",
    ),
    # A new cluster starts at the newest version.
    "e5b45ba8": (r"Upkeep\(cluster_version=7\)",),
    "33fda989": (r"Upkeep\(cluster_version=9\)",),
    "6bae7a63": (r"Upkeep\(cluster_version=9\)",),
}
"""Lines of a release that do not hold any more, each for a reason."""


@pytest.mark.parametrize("file", IMPORTABLE, ids=lambda file: file.stem)
def test_public_modules_keep_their_names_and_defaults(file: Path) -> None:
    released = set(file.read_text().splitlines())
    assert len(released) > 1_000
    names = {re.match(r"([\w.]+):(\w+)", line).groups() for line in released}
    gone = released - {line for module, name in names for line in lines_of(module, name)}
    known = DIFFERENCES.get(file.stem.rpartition("_")[2], ())
    assert sorted(line for line in gone if not any(re.search(pattern, line) for pattern in known)) == []


NOT_SENT_ANY_MORE = {
    # Only a start of e5b45ba8 or 33fda989 that restores a backup on another node sends these.
    "etcray.launching.auto_restore:_restore_in_task",
    "etcray.config.restore_options:RestoreOptions",
    # Replies to a dry run of 6bae7a63 through Ray Client. No worker is asked for them.
    *(f"etcray.launching.facts:{name}" for name in ("Refuse", "Start", "Wait")),
}


@pytest.mark.parametrize("release", ROLLING)
def test_a_worker_has_every_name_that_a_release_sends_or_says_that_it_was_upgraded(release: str) -> None:
    """No program outlives the upgrade of an older release, because its cluster is stopped."""
    names = set(Path(__file__).with_name(f"sent_by_{release}.txt").read_text().split())
    assert len(names) > 100
    for module, name in (line.split(":") for line in sorted(names - NOT_SENT_ANY_MORE)):
        if module in REMOVED and release in ("e5b45ba8", "33fda989", "6bae7a63"):
            with pytest.raises(ImportError, match=r"etcray was upgraded .* Start the program again"):
                import_module(module)
        else:
            assert hasattr(import_module(module), name), f"{module}:{name}"


def test_without_effect_lists_unused_choices_and_checks_the_transport() -> None:
    assert without_effect("ray", "actors", ["append_bytes"]) == []
    assert len(without_effect(None, "members", ["connections_lent"])) == 2
    with pytest.raises(OptionsError, match="--transport"):
        without_effect("pigeons", None, [])


@pytest.mark.parametrize("old", MOVED)
def test_a_moved_module_is_the_same_module_by_its_old_name(old: str) -> None:
    assert import_module(old) is import_module(MOVED[old])


@pytest.mark.slow
@pytest.mark.parametrize("old", [name for name in MOVED if not name.startswith("etcray.")])
def test_an_old_name_works_in_a_program_that_does_not_import_etcray(old):
    """The released `kuberay.Dockerfile` has such a program."""
    program = (
        f"import {old} as old, {MOVED[old]} as new, sys; assert old is new and 'etcray' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_modules_of_a_moved_package_keep_their_names_in_hashes():
    assert former_name("etcray.addons.mirror.plan") == "etcray.mirror.plan"
    assert former_name("etcray.addons.mirrored") == "etcray.addons.mirrored"


def test_the_modules_of_a_moved_package_are_not_loaded_twice():
    assert import_module("etcray.mirror.plan") is import_module("etcray.addons.mirror.plan")
    with pytest.raises(ModuleNotFoundError):
        import_module("etcray.mirror.missing")
