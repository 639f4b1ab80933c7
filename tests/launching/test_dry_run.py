"""A dry run writes nothing, and agrees with the start that follows, for generated disks, sources and options.

The starts are real up to the point at which they would start Ray, which is after the staging of a restore."""

from __future__ import annotations

import os
import random
import re
import shutil
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from etcray.cli.cluster.drills import options_of_drill
from etcray.config.option_table import LaunchOptions, options_from
from etcray.errors import ClusterError, OptionsError
from etcray.launching import launch
from etcray.launching.decisions import Refuse
from etcray.launching.facts import Action
from etcray.launching.preparation import preflight
from etcray.launching.rules import deciding, wording
from etcray.protocol.spec import BackupPlan, HistorySpec
from etcray.runtime import ray_connection, ray_runtime, run_file, state_file
from etcray.support.processes import boot_id, process_started
from etcray_storage.errors import OperatingError
from tests.history.local_history import serving_history
from tests.member.local_cluster import LocalCluster
from tests.storage.bbolt.test_restore import pair, write

pytestmark = pytest.mark.slow

SPACE_HOLDERS = shutil.ignore_patterns("BALLAST", "room*", "spare*")


class ReachedRay(Exception):
    pass


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Images of a cluster that ran in `data`, its backups in `b`, and other sources for a restore."""
    top = tmp_path_factory.mktemp("dry")
    home = top / "data" / "test"
    history = HistorySpec(directory="history", backups=BackupPlan(directory=str(top / "b"), every_seconds=60))
    with LocalCluster(home, 1) as cluster:
        cluster.open_session(3)
        cluster.put(3, 1, b"key", b"old")
        cluster.stop_all()
        state_file.save(home, replace(cluster.spec, history=history, formed=True))
        shutil.copytree(home, top / "outdated", ignore=SPACE_HOLDERS)
        cluster.start(cluster.spec.members[0].id)
        cluster.put(3, 2, b"key", b"new")
        with serving_history(cluster, top / "history") as service:
            assert service.backup(str(top / "b")).revision == 3
    for image in ("current", "crashed"):
        shutil.copytree(home, top / image, ignore=SPACE_HOLDERS)
    shutil.rmtree(top / "crashed/m1/tables")  # as after a crash, only its log has the last write
    shutil.copytree(top / "outdated/m1/tables", top / "crashed/m1/tables")
    shutil.copytree(top / "b", top / "incomplete", ignore=shutil.ignore_patterns("*.parquet"))
    (top / "empty").mkdir()
    snapshot = write(top / "snapshot", {b"key": [pair(b"a", 7)], b"meta": []})
    (top / "truncated").write_bytes(snapshot.read_bytes()[:-5_000])
    return top


@pytest.fixture
def top(recorded: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    def start_ray(**_options: object) -> None:
        raise ReachedRay

    monkeypatch.setattr(ray_connection, "is_connected", lambda: False)
    monkeypatch.setattr(ray_connection, "start_own", start_ray)
    monkeypatch.setattr(deciding, "SILENT_SECONDS", 0.0)
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(recorded / "run"))
    monkeypatch.chdir(recorded)
    return recorded


def install(top: Path, image: str | None) -> None:
    shutil.rmtree(top / "data", ignore_errors=True)
    if image is not None:
        shutil.copytree(top / image, top / "data" / "test")


def options_with(**given: Any) -> LaunchOptions:
    return options_from({"name": "test", "nodes": 1, "data_dir": "data", "listen": "127.0.0.1:0"} | given)


def files_in(top: Path) -> dict[Path, tuple[int, int]]:
    """Unlike the modification time, the change time cannot be put back."""
    return {path: (path.stat().st_ctime_ns, path.stat().st_size) for path in (top, *top.rglob("*"))}


def agreed(top: Path, options: LaunchOptions) -> Action | str:
    """The action or the refusal of both a dry run and a start."""
    before, told = files_in(top), []
    decision = launch.dry_run(options, lambda _line: None)
    assert files_in(top) == before
    with pytest.raises((ReachedRay, ClusterError, OperatingError)) as ended:
        launch.launch(options, told.append)
    if isinstance(decision, Refuse):
        assert repr(wording.error_for(decision.reason)) == repr(ended.value)
        return str(ended.value)
    assert ended.type is ReachedRay, ended.value
    assert set(wording.notes_of(decision)) <= set(told)
    return decision.action


SITUATIONS = [
    (None, {}, Action.CREATE),
    ("current", {}, Action.REOPEN),
    ("crashed", {}, Action.REOPEN),
    ("outdated", {}, "is out of date"),
    ("outdated", {"backup_dir": "other"}, Action.REOPEN),
    (None, {"from_snapshot": "snapshot"}, Action.RESTORE),
    (None, {"from_snapshot": "missing"}, "No such file"),
    (None, {"from_snapshot": "truncated"}, "it is truncated"),
    (None, {"from_snapshot": "b"}, "use --from-backup"),
    (None, {"from_backup": "b"}, Action.RESTORE),
    (None, {"from_backup": "b", "at_revision": 2}, Action.RESTORE),
    (None, {"from_backup": "b", "at_revision": 99}, "ends with revision 3"),
    (None, {"from_backup": "b", "at": "2001-01-01 10:00"}, "nothing was written until"),
    (None, {"from_backup": "b", "at": "2201-01-01 10:00"}, "ends with revision 3"),
    (None, {"from_backup": "missing"}, "does not exist"),
    (None, {"from_backup": "empty"}, "there is no backup"),
    (None, {"from_backup": "incomplete"}, "is damaged"),
    (None, {"auto_restore": True, "backup_dir": "b"}, Action.RESTORE),
    (None, {"auto_restore": True, "backup_dir": "empty"}, Action.CREATE),
    (None, {"auto_restore": True, "backup_dir": "incomplete"}, "is damaged"),
]


@pytest.mark.parametrize(("image", "given", "expected"), SITUATIONS)
def test_each_disk_and_each_source(top: Path, image, given, expected) -> None:
    install(top, image)
    assert str(expected) in str(agreed(top, options_with(**given)))


def obstacles(top: Path, draw: random.Random, held: ExitStack) -> Iterator[dict[str, Any]]:
    port = held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
    for given in (
        {"listen": f"127.0.0.1:{port}"},
        {"cert_file": "missing", "key_file": "missing"},
        {"data_dir": draw.choice(("snapshot", "snapshot/below", "data/test"))},
        {"nodes": 3},
        {"name": "other"},
        {"durability": "written"},
    ):
        if draw.random() < 0.2:
            yield given
    if draw.random() < 0.1:
        state_file.make_directory(top / "data" / "test")
        held.callback(state_file.LaunchLock(top / "data" / "test").release)


@pytest.mark.parametrize("seed", range(40))
def test_generated_situations(top: Path, seed: int) -> None:
    draw = random.Random(seed)
    install(top, draw.choice(SITUATIONS)[0])
    given = dict(draw.choice(SITUATIONS)[1])
    with ExitStack() as held:
        for more in obstacles(top, draw, held):
            given |= more
        agreed(top, options_with(**given))


def test_a_copy_beside_its_original_gets_the_backups_only_on_request(top: Path, tmp_path: Path) -> None:
    install(top, "current")
    copy = shutil.copytree(top / "data", tmp_path / "copy")
    (tmp_path / "link").symlink_to(top / "data")
    refusal = agreed(top, options_with(data_dir=copy))
    assert re.search("is a copy of .* a trial.* another --backup-dir.* replaces.* --take-over", refusal)
    for given in ({"backup_dir": "other"}, {"backup_dir": "off"}, {"take_over": True}):
        assert agreed(top, options_with(data_dir=copy, **given)) is Action.REOPEN
    assert agreed(top, options_with(data_dir=tmp_path / "link")) is Action.REOPEN
    install(top, None)
    assert agreed(top, options_with(data_dir=copy)) is Action.REOPEN, "it was moved"


def test_the_advice_for_a_copy_beside_its_running_original_opens_the_copy(top, tmp_path, monkeypatch) -> None:
    install(top, "current")
    copy = shutil.copytree(top / "data", tmp_path / "copy")
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))
    original = run_file.RunRecord(
        name="test",
        data_directory=str(top / "data" / "test"),
        process_id=os.getppid(),
        process_started=process_started(os.getppid()),
        is_command=True,
        boot_id=boot_id(),
    )
    run_file.write(original)
    refusal = agreed(top, options_with(data_dir=copy))
    assert re.search(
        "empty cluster, use another --name.* a copy.* --backup-dir off.* ETCRAY_RUN_DIR", refusal
    )
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run-of-copy"))
    assert agreed(top, options_with(data_dir=copy, backup_dir="off")) is Action.REOPEN


def test_a_drill_on_a_busy_port_names_its_own_option(top: Path) -> None:
    install(top, "current")
    with socket.create_server(("127.0.0.1", 0)) as busy:
        address = f"127.0.0.1:{busy.getsockname()[1]}"
        refusal = agreed(top, options_of_drill(options_with(), address))
    assert refusal == f"another process listens on {address}. Give --drill a free port"
    assert agreed(top, options_of_drill(options_with(), "127.0.0.1:0")) is Action.RESTORE


@pytest.mark.parametrize(("kind", "source"), [("backup", "b"), ("snapshot", "snapshot")])
def test_a_restore_on_an_excluded_node_names_its_own_option_and_a_way_out(
    top: Path, tmp_path: Path, monkeypatch, kind: str, source: str
) -> None:
    def start(members_on: str) -> Action:
        facts = launch.first_facts(options_with(members_on=members_on, **{f"from_{kind}": source}))
        return launch.accepted(
            preflight.completed(facts, deciding.decide(facts), nodes, tmp_path, print)
        ).action

    monkeypatch.setattr(ray_runtime, "actor_names", lambda _prefix: [])
    nodes = [
        {"NodeID": name, "NodeManagerHostname": name, "NodeManagerAddress": f"127.0.0.{number}"}
        for number, name in enumerate(("head", "worker"), 1)
    ]
    with pytest.raises(OptionsError, match=f"^--from-{kind} restores on this machine") as refused:
        start("worker")
    assert start(str(refused.value).split()[-1]) is start("any") is Action.RESTORE
