"""Commands about a cluster that runs, and what they ask of it."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from etcray.cli.cluster.screen import member_cells
from etcray.cli.main import app
from etcray.cluster import Cluster
from etcray.errors import NotBackedUpError
from etcray.operations import stopping
from etcray.operations.backing_up import last_backup_warning
from etcray.protocol.history import NO_LAST_BACKUP, BackupReply
from etcray.protocol.status import ClusterStatus, HistoryReport, MemberReport, SupervisorReport
from etcray.runtime import run_file
from etcray_storage.protocol.types import ClusterId, Index, MemberId, Term

COMMON: dict[str, Any] = {
    "phase": "serving",
    "problem": "",
    "restarts": 0,
    "silent_seconds": 0.1,
    "process_id": 7,
    "ray_node": "",
}
STATUS = ClusterStatus(
    name="jobs",
    cluster_id=ClusterId(1),
    serving=True,
    ready=True,
    leader=MemberId(0xA1),
    endpoints=("127.0.0.1:2379",),
    members=(
        MemberReport(
            **COMMON,
            name="member1",
            id=MemberId(0xA1),
            role="leader",
            learner=False,
            term=Term(2),
            leader=MemberId(0xA1),
            commit_index=Index(9),
            applied_index=Index(9),
            revision=5,
            data_directory="/data/jobs/member1",
            size_bytes=1,
            ready=True,
            opening=None,
        ),
    ),
    gateways=(),
    history=HistoryReport(
        **COMMON,
        name="history",
        directory="/data/jobs/history",
        revision=5,
        first_revision=1,
        lag_revisions=0,
        is_following=True,
        source="member1",
        rows=4,
        size_bytes=1 << 20,
        note="",
    ),
    supervisor=SupervisorReport(process_id=8, ray_node=""),
)
SAVED = BackupReply(
    number=1, revision=5, time_ms=1_000, size_bytes=1, written_bytes=1, directory="/saved", host="here"
)


class Recorded:
    """In place of a `Cluster`: says what it was asked for."""

    def __init__(self) -> None:
        self.asked: list[Any] = []

    def client_urls(self, status: ClusterStatus) -> dict[MemberId, tuple[str, ...]]:
        return {member.id: member.client_urls for member in status.members}

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(*arguments: Any, **more: Any) -> Any:
            print("Ray's news")
            chosen = {key: value for key, value in more.items() if key not in ("timeout", "tell")}
            self.asked.append((name, *arguments, *chosen.items()))
            return SAVED if name == "backup" else STATUS

        return call


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Recorded:
    recorded = Recorded()
    monkeypatch.setattr(
        "etcray.cluster.Cluster.connect",
        lambda name, address: recorded.asked.append((name, address)) or recorded,
    )
    monkeypatch.setattr("etcray.runtime.ray_connection.check_reachable", lambda _address: None)
    monkeypatch.setattr("etcray.cli.cluster.through_ray._needs_child", lambda: False)
    return recorded


def test_down_says_if_the_last_backup_has_failed(cluster, tmp_path, monkeypatch):
    def stop() -> None:
        with log.open("a") as file:
            file.write(f'2027-01-01T00:00:01.000Z history trouble reason="{NO_LAST_BACKUP}: full"\n')

    (log := tmp_path / "history.log").write_text(
        f'2027-01-01T00:00:00.000Z history trouble reason="{NO_LAST_BACKUP}: earlier"\n'
    )
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path))
    launcher = {"process_id": 0, "process_started": 0.0, "is_command": False}
    run_file.write(run_file.RunRecord(name="jobs", data_directory=str(tmp_path), **launcher))
    cluster.stop = stop
    done = CliRunner().invoke(app, ["down", "--name=jobs"], catch_exceptions=False)
    assert [line for line in done.stderr.splitlines() if "warning" in line] == [
        "warning: no backup at the stop: full"
    ]
    assert last_backup_warning(autoscaled(backup_directory="/b")) == ""
    assert last_backup_warning(replace(autoscaled(backup_directory="/b"), leader=0)).endswith("no leader")


def autoscaled(revision: int = 9, data: str = "/data", **backups: Any) -> ClusterStatus:
    directory = f"{data}/jobs/member1"
    members = tuple(replace(member, revision=revision, data_directory=directory) for member in STATUS.members)
    history = replace(STATUS.history, **backups)
    return replace(STATUS, members=members, history=history, autoscaled_members=("member1",))


@pytest.mark.parametrize(
    ("status", "why"),
    [
        (replace(autoscaled(), autoscaled_members=()), ""),
        (autoscaled(revision=1), ""),
        (autoscaled(data="/data/.drills"), ""),
        (autoscaled(), "no --backup-dir"),
        (autoscaled(backup_directory="/b", backup_revision=9), ""),
        (autoscaled(backup_directory="/b", backup_revision=8), "lack the revisions after 8"),
        (autoscaled(backup_directory="/b", backup_is_continuous=True), ""),
        (autoscaled(backup_directory="/b", backup_is_continuous=True, backup_problem="full"), "fail: full"),
        (replace(autoscaled(backup_directory="/b", backup_is_continuous=True), leader=0), "lack the"),
    ],
)
def test_no_stop_leaves_data_without_a_backup_to_the_autoscaler(status, why, monkeypatch):
    stops = []
    monkeypatch.setattr("etcray.runtime.ray_connection.calls", nullcontext)
    monkeypatch.setattr(stopping, "_revision_of_leader", lambda _status: 0)
    monkeypatch.setattr(Cluster, "look", lambda _self, _seconds: status)
    monkeypatch.setattr(Cluster, "_stop", lambda self: stops.append(self.name))
    monkeypatch.setattr(Cluster, "close", lambda _self: None)
    monkeypatch.setattr(Cluster, "_is_launcher", True)
    cluster = Cluster("jobs", None, SimpleNamespace(address="ray", is_own=False), None)
    monkeypatch.setattr(Cluster, "connect", lambda _name, _address: cluster)
    with pytest.raises(NotBackedUpError, match=why) if why else nullcontext():
        cluster.stop()
    with pytest.warns(RuntimeWarning, match=f"keeps running.*{why}") if why else nullcontext(), cluster:
        pass
    done = CliRunner().invoke(app, ["down", "--name=jobs"])
    assert (isinstance(done.exception, NotBackedUpError), why in done.stderr) == (bool(why), True)
    assert len(stops) == (0 if why else 3)
    stops.clear()
    cluster.stop(accept_data_loss=True)
    assert CliRunner().invoke(app, ["down", "--name=jobs", "--yes"]).exit_code == 0
    assert len(stops) == 2


@pytest.mark.parametrize("status", [autoscaled(1), autoscaled(backup_directory="/b", backup_revision=9)])
def test_a_write_just_before_a_stop_counts(status, monkeypatch):
    monkeypatch.setattr(stopping, "_revision_of_leader", lambda _status: status.members[0].revision + 1)
    assert "autoscaler may remove" in stopping.loss_by_stop(status)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["history prune --all", "history erase key"])
def test_a_data_directory_never_means_a_running_cluster_with_another(cluster, command, tmp_path):
    done = CliRunner().invoke(app, [*command.split(), "--name=jobs", f"--data-dir={tmp_path}"])
    assert "nothing was changed: the running cluster" in str(done.exception)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "asked", "told"),
    [
        ("status", ("status",), "member1  a1"),
        ("down", ("stop",), "cluster jobs is stopped"),
        ("member list", ("status",), "a1"),
        ("member add member4 --learner", ("add_member", "member4", ("learner", True)), "a1"),
        ("member remove a1", ("remove_member", "a1"), "a1"),
        ("member replace member1 member9", ("replace_member", "member1", "member9"), "a1"),
        ("member promote member2", ("promote_member", "member2"), "a1"),
        (
            "member update a1 --peer-urls=http://a:1,http://b:2",
            ("update_member", "a1", ["http://a:1", "http://b:2"]),
            "a1",
        ),
        ("resize 5", ("resize", 5), "a1"),
        ("move-leader member2", ("move_leader", "member2"), "a1"),
        ("restart", ("restart", ("hold_cluster_version", False)), "a1"),
        ("restart --hold-cluster-version", ("restart", ("hold_cluster_version", True)), "a1"),
        ("history status", ("status",), "revisions 1 to 5, 4 rows"),
        (
            "backup /saved",
            ("backup", "/saved", ("keep", None), ("take_over", False)),
            "backup 1 has revisions up to 5",
        ),
        (
            "backup /saved --keep 1",
            ("backup", "/saved", ("keep", 1), ("take_over", False)),
            "backup 1 has revisions up to 5",
        ),
    ],
)
def test_a_command_asks_the_cluster_of_that_name(
    cluster: Recorded, command: str, asked: tuple[Any, ...], told: str
) -> None:
    words = [*command.split(), "--name=jobs", "--address=10.0.0.1:6379"]
    done = CliRunner().invoke(app, words, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    assert cluster.asked[:2] == [("jobs", "10.0.0.1:6379"), asked]
    assert cluster.asked[-1] == ("close",)
    assert told in done.stdout
    done = CliRunner().invoke(app, [*words, "--json"], catch_exceptions=False)
    assert json.loads(done.stdout), "and nothing of Ray's"


def test_a_member_that_has_not_answered_since_its_start_shows_no_numbers():
    opening = replace(STATUS.members[0], phase="opening", role="unknown", term=0, applied_index=0)
    assert member_cells(opening)[2:5] == ["unknown", "?", "?"]
