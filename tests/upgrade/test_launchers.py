"""When a launcher loads a new version, and what the status says about one that has not."""

import itertools
import os

import pytest
from msgspec.structs import replace

from etcray.cli.cluster.upgrading import Upgrade
from etcray.operations import launchers
from etcray.runtime import run_file
from etcray.support import release
from etcray.support.processes import process_started
from etcray.support.release import VERSION
from tests.cli.test_running_clusters import STATUS


def status_with(supervisor, members):
    return replace(
        STATUS,
        supervisor=replace(STATUS.supervisor, version=supervisor),
        members=tuple(replace(one, version=members) for one in STATUS.members),
        gateways=tuple(replace(one, version=members) for one in STATUS.gateways),
        history=None,
    )


@pytest.fixture
def record(tmp_path, monkeypatch):
    """This process is the launcher."""
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))
    record = run_file.RunRecord(
        name=STATUS.name,
        data_directory=str(tmp_path / STATUS.name),
        process_id=os.getpid(),
        process_started=process_started(os.getpid()),
        is_command=True,
        endpoints=STATUS.endpoints,
    )
    run_file.write(record)
    return record


def test_a_launcher_upgrades_only_once_all_actors_run_the_installed_version(monkeypatch):
    monkeypatch.setattr(Upgrade, "_problem", lambda self: "")
    for supervisor, members, installed in itertools.product((VERSION, "7", "8"), repeat=3):
        monkeypatch.setattr(release, "installed", lambda installed=installed: installed)
        is_due = Upgrade([]).is_due(status_with(supervisor, members), print)
        assert is_due == (supervisor == members == installed != VERSION)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("word", "reason"), [("--config-file=absent.yaml", "absent.yaml"), ("--data-dir=other", "runs in")]
)
def test_a_launcher_whose_options_no_longer_fit_stays_and_says_why_once(record, monkeypatch, word, reason):
    monkeypatch.setattr(release, "installed", lambda: "7")
    upgrade, told = Upgrade([f"--name={record.name}", word]), []
    assert not any(upgrade.is_due(status_with("7", "7"), told.append) for _ in range(2))
    (warning,) = told
    assert reason in warning


@pytest.mark.parametrize(
    ("changes", "cluster", "condition"),
    [
        ({"ray_directory": "own"}, VERSION, "LauncherOutdated"),
        ({"ray_directory": "own", "version": "6"}, "7", "LauncherOutdated"),
        ({}, VERSION, "VersionsDiffer"),
        ({"version": VERSION}, VERSION, None),
        ({"is_command": False}, VERSION, None),
        ({"process_started": 1.0}, VERSION, None),
        ({"endpoints": ("127.0.0.1:1",)}, VERSION, None),
    ],
    # The version differs between the two installations of .ci/run, which knows a test by its name.
    ids=lambda value: "installed" if value == VERSION else None,
)
def test_only_a_living_launcher_of_another_version_is_named(record, changes, cluster, condition):
    run_file.write(replace(record, **changes))
    found = launchers.outdated(status_with(cluster, cluster))
    assert (found and launchers.condition_of(found).name) == condition
