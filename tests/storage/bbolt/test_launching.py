"""A new cluster from a snapshot: all of it or nothing, and nobody leads who has not seen the file."""

from __future__ import annotations

import time
from pathlib import Path

import msgspec
import pytest

from etcray.config.options import LaunchOptions
from etcray.errors import OptionsError
from etcray.launching.launch import launch
from etcray.launching.preparation import restoring
from etcray.launching.preparation.restoring import BackupMoment
from etcray.protocol.spec import ClusterSpec, NodePin, Timing
from etcray.runtime import state_file
from etcray_storage.errors import DataDirectoryError, QuarantinedError
from etcray_storage.files.data_directory import DataDirectory
from tests.cluster.test_launch_checks import make_spec
from tests.member.local_cluster import LocalCluster
from tests.storage.bbolt.test_restore import pair, write
from tests.waiting import wait_for


@pytest.fixture(autouse=True)
def own_run_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return write(tmp_path / "etcd.db", {b"key": [pair(b"a", 7), pair(b"b", 9)], b"meta": []})


def begin(directory: Path, file: Path, others_on: str) -> ClusterSpec:
    """A cluster that has not started yet, the first of whose three members is on host `a`."""
    directory.mkdir()
    new = restoring.founded_by_first(make_spec(directory))
    hosts = ["a", others_on, others_on]
    members = [
        msgspec.structs.replace(member, pin=NodePin(hostname="same", address=host))
        for member, host in zip(new.members, hosts, strict=True)
    ]
    timing = Timing(heartbeat_ms=30, election_ms=200)
    new = msgspec.structs.replace(new, members=tuple(members), timing=timing)
    restoring.restore(str(file), new, directory, lambda _: None)
    restoring.move_in(new, directory)
    return new


@pytest.fixture
def spec(tmp_path: Path, file: Path) -> ClusterSpec:
    return begin(tmp_path / "here", file, others_on="b")


def start_others(directory: Path, spec: ClusterSpec) -> LocalCluster:
    """All but the first member: a majority."""
    cluster = LocalCluster(directory, spec=msgspec.structs.replace(spec, members=()))
    cluster.spec = msgspec.structs.replace(spec, transport=cluster.transport)
    for member in spec.members[1:]:
        cluster.start(member.id)
    return cluster


@pytest.mark.slow
def test_members_without_the_file_never_lead(spec: ClusterSpec, tmp_path: Path) -> None:
    """They would begin an empty cluster."""
    with start_others(tmp_path / "here", spec) as cluster:
        time.sleep(5 * spec.timing.election_seconds)
        statuses = [member.status() for member in cluster.board.members.values()]
        assert [(status.role, status.term) for status in statuses] == [("follower", 0)] * 2
        first = spec.members[0].id
        cluster.start(first)
        cluster.open_session(3)
        assert cluster.put(3, 1, b"c", b"new").answer is not None
        assert cluster.wait_until_equal() == {b"a": b"v", b"b": b"v", b"c": b"new"}
        assert {member.status().revision for member in cluster.board.members.values()} == {10}
        cluster.stop(first)
        cluster.put(3, 2, b"c", b"newer")
        assert wait_for(lambda: cluster.get(b"a"), "the old keys") == b"v"


@pytest.mark.slow
def test_members_on_the_same_machine_have_copies(file: Path, tmp_path: Path) -> None:
    """They need not wait for the first one to serve."""
    spec = begin(tmp_path / "here", file, others_on="a")
    with start_others(tmp_path / "here", spec) as cluster:
        cluster.open_session(3)
        cluster.put(3, 1, b"c", b"new")
        cluster.start(spec.members[0].id)
        assert cluster.wait_until_equal() == {b"a": b"v", b"b": b"v", b"c": b"new"}
        assert len({member.status().state_hash for member in cluster.board.members.values()}) == 1


def test_the_first_member_must_not_begin_anew(spec: ClusterSpec, tmp_path: Path) -> None:
    first = spec.members[0]
    (tmp_path / "here" / "member1").rename(tmp_path / "lost")
    with pytest.raises(QuarantinedError):
        LocalCluster(tmp_path / "here", spec=spec)
    assert spec.formed
    assert not first.joining


def test_an_interrupted_launch_leaves_nothing(spec: ClusterSpec, file: Path, tmp_path: Path) -> None:
    """A copy of the cluster's file comes with the first member: either both are there, or neither."""
    assert state_file.load(tmp_path / "here", "here") == spec

    class Interrupted(Exception):
        pass

    def tell(step: str) -> None:
        if "restored revision" in step:
            raise Interrupted

    options = LaunchOptions(
        name="there", data_dir=str(tmp_path), listen="127.0.0.1:0", from_snapshot=str(file)
    )
    with pytest.raises(Interrupted):
        launch(options, tell)
    assert [path.name for path in (tmp_path / "there").iterdir()] == ["launch.lock"]
    work = tmp_path / "there" / state_file.RESTORING / "member1"
    DataDirectory.open(work, spec.cluster_id, spec.members[0].id, "there", "member1").close()
    with pytest.raises(Interrupted):
        launch(options, tell)  # after a kill


def refusal(tmp_path: Path, file: Path, name: str = "new") -> str:
    options = LaunchOptions(name=name, data_dir=str(tmp_path), listen="127.0.0.1:0", from_snapshot=str(file))
    with pytest.raises(OptionsError) as refused:
        launch(options)
    return str(refused.value)


def test_a_directory_with_a_cluster_stays_as_it_is(spec: ClusterSpec, file: Path, tmp_path: Path) -> None:
    before = {
        path: path.stat().st_mtime_ns for path in (tmp_path / "here").rglob("*") if path.name != "launch.lock"
    }
    assert refusal(tmp_path, file, spec.name).startswith(f"there is a cluster 'here' in {tmp_path} already")
    after = {
        path: path.stat().st_mtime_ns for path in (tmp_path / "here").rglob("*") if path.name != "launch.lock"
    }
    assert after == before


def test_a_file_that_is_none_is_refused_before_anything_runs(file: Path, tmp_path: Path) -> None:
    missing, text, cut = tmp_path / "missing", tmp_path / "text", tmp_path / "cut"
    assert refusal(tmp_path, missing) == f"cannot read {missing}: No such file or directory"
    assert refusal(tmp_path, tmp_path) == f"cannot read {tmp_path}: Is a directory"
    text.write_text("a: 1\n" * 2_000)
    assert refusal(tmp_path, text) == f"cannot start from {text}: it is not a bbolt database"
    cut.write_bytes(file.read_bytes()[:-5_000])
    assert refusal(tmp_path, cut).startswith(f"cannot start from {cut}: it is truncated")
    assert [path.name for path in (tmp_path / "new").iterdir()] == ["launch.lock"]


def test_what_the_other_option_takes_is_refused_with_its_name(file: Path, tmp_path: Path) -> None:
    etcds = tmp_path / "etcd" / "member" / "snap" / "db"
    etcds.parent.mkdir(parents=True)
    etcds.write_bytes(file.read_bytes())
    assert refusal(tmp_path, tmp_path / "etcd") == f"--from-snapshot takes a file: {etcds}"
    saved = tmp_path / "saved"
    saved.mkdir()
    (saved / "backup-00000001.json").touch()
    assert refusal(tmp_path, saved).endswith(f"for the backups in {saved} use --from-backup")
    options = LaunchOptions(name="new", data_dir=str(tmp_path), from_backup=BackupMoment(str(file)))
    with pytest.raises(OptionsError, match=f"for the file {file} use --from-snapshot"):
        launch(options)


def test_an_etcds_data_directory_is_not_taken_for_an_empty_one(file: Path, tmp_path: Path) -> None:
    etcds = tmp_path / "default" / "member" / "snap" / "db"
    etcds.parent.mkdir(parents=True)
    etcds.write_bytes(file.read_bytes())
    for data_dir, name in ((tmp_path / "default", "new"), (tmp_path, "default")):
        options = LaunchOptions(name=name, data_dir=str(data_dir), listen="127.0.0.1:0")
        with pytest.raises(DataDirectoryError, match=f"has the data of an etcd: .* --from-snapshot {etcds}"):
            launch(options)
