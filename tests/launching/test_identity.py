"""A launch never mistakes one cluster for another of the same name."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.config.option_table import options_from
from etcray.errors import OptionsError
from etcray.protocol.spec import ClusterSpec, as_founders, compose_members, derive_cluster_id
from etcray.runtime import inventory, ray_runtime, state_file
from etcray.runtime.identity import Create, Entry, Open, Reason, Record, Refuse, decide
from etcray.support.quantities import with_fields
from etcray_storage.errors import DataDirectoryError
from etcray_storage.files.data_directory import DataDirectory
from etcray_storage.lineage import Ancestor
from etcray_storage.mvcc.tables.tables import Tables
from tests.launching.steps import select

LOCAL = inventory.machines([])


def entry(*ids: str, version: int = 1, supersedes: tuple[str, ...] = ()) -> Entry:
    return Entry("node", "cluster.json", ids[-1], Record(ids, version, supersedes))


def outcome(*entries: Entry, **keywords: object) -> object:
    decision = decide(entries, **keywords)
    if isinstance(decision, Open):
        return decision.cluster.cluster_id, [one.cluster_id for one in decision.others]
    return decision.reason if isinstance(decision, Refuse) else "create"


def test_a_cluster_is_created_only_if_every_node_reports_nothing() -> None:
    assert outcome() == "create"
    assert outcome(selected="a") is Reason.NOT_SELECTED
    assert outcome(unanswered=["node"]) is Reason.UNANSWERED
    assert outcome(Entry("node", "member1", "a")) is Reason.UNUSABLE
    assert outcome(entry("a")._replace(is_set_aside=True)) is Reason.UNUSABLE


def test_a_restore_supersedes_its_source_whatever_their_versions() -> None:
    old, restored = entry("a", version=99), entry("b", supersedes=("a",))
    assert outcome(old, restored) == ("b", ["a"])
    assert outcome(old, restored, selected="a") == ("a", ["b"])
    assert outcome(restored, entry("c", supersedes=("a",))) is Reason.SEVERAL
    assert outcome(restored, entry("a", "a1")) is Reason.SEVERAL, "the source was recovered, and went on"


def test_the_epochs_of_a_recovery_are_one_cluster() -> None:
    assert outcome(entry("a", version=99), entry("a", "a1"), Entry("node", "history", "a")) == ("a1", [])


@pytest.mark.slow
@given(st.lists(st.builds(entry, st.sampled_from("abc"), version=st.integers(0, 9)), min_size=1))
def test_versions_never_decide_between_unrelated_clusters(entries: list[Entry]) -> None:
    decision = decide(entries)
    assert not isinstance(decision, Create)
    assert isinstance(decision, Open) == (len({one.cluster_id for one in entries}) == 1)
    if isinstance(decision, Open):
        assert decision.cluster.record.version == max(one.record.version for one in entries)


def store(directory: Path, token: str, member: str, **fields: object) -> ClusterSpec:
    """A cluster with one member's directory."""
    epoch = fields.get("epoch", 0)
    (first,) = compose_members("a", token, str(directory), [None])
    first = with_fields(first, name=member, data_directory=str(directory / member))
    spec = ClusterSpec(
        name="a",
        token=token,
        cluster_id=derive_cluster_id("a", token, epoch),
        founders=as_founders([first]),
        members=(first,),
        gateways=(),
        **fields,
    )
    DataDirectory.open(directory / member, spec.cluster_id, first.id, "a", member).close()
    state_file.save(directory / member, spec)
    return spec


def launch(directory: Path, told: list[str] | None = None, **keywords: object) -> ClusterSpec | None:
    return select(
        options_from({"name": "a", **keywords}), directory, LOCAL, ([] if told is None else told).append
    )


def with_other_node(monkeypatch: pytest.MonkeyPatch, here: Path, there: Path) -> dict[str, str]:
    """Plays a second node, on which the path `here` leads to the directory `there`."""

    def run_on(_node: str, function, path, *arguments):
        try:
            if isinstance(path, list):
                return function([one.replace(str(here), str(there)) for one in path])
            return function(type(path)(there), *arguments)
        except OSError as error:
            return error

    monkeypatch.setattr(ray_runtime, "run_on", run_on)
    monkeypatch.setattr(ray_runtime, "outcomes", lambda tasks, _seconds: dict(tasks))
    return {inventory.HERE: "head", "id": "worker"}


def test_an_empty_cluster_on_a_new_head_does_not_displace_the_workers(tmp_path: Path, monkeypatch) -> None:
    head, worker = tmp_path / "head", tmp_path / "worker"
    nodes = with_other_node(monkeypatch, head, worker)
    real = store(worker, "real", "member1")
    state_file.save(head, store(head, "empty", "member1", version=9))
    with pytest.raises(OptionsError) as refused:
        select(options_from({"name": "a"}), head, nodes, print)
    assert f"cluster {real.cluster_id:x} on worker" in str(refused.value)
    chosen = options_from({"name": "a", "cluster_id": f"{real.cluster_id:x}"})
    assert select(chosen, head, nodes, print).token == "real"
    assert state_file.load(head, "a") is None


def test_a_silent_node_is_not_taken_for_an_empty_one(tmp_path: Path, monkeypatch) -> None:
    nodes = with_other_node(monkeypatch, tmp_path, tmp_path)
    monkeypatch.setattr(ray_runtime, "outcomes", lambda tasks, _seconds: {})
    with pytest.raises(DataDirectoryError, match="cannot be read on worker: no answer"):
        select(options_from({"name": "a"}), tmp_path, nodes, print)


@pytest.mark.parametrize("path", [".tls/cert.pem", "lost+found/#12", "certificates/ca.pem", "saved/parts/1"])
def test_directories_without_data_do_not_block_a_start(tmp_path: Path, monkeypatch, path: str) -> None:
    head, worker = tmp_path / "head", tmp_path / "worker"
    (head / path).parent.mkdir(parents=True)
    (head / path).touch()
    assert launch(head) is None
    store(worker, "real", "member2")
    nodes = with_other_node(monkeypatch, head, worker)
    assert state_file.load(head, "a") is None
    assert select(options_from({"name": "a"}), head, nodes, print).token == "real"


@pytest.mark.parametrize(
    "path", ["east/log/log-000000000001.duckdb", "member1/tables/mvcc-00000001.duckdb", "history/parts/1"]
)
def test_data_without_any_identity_is_not_taken_for_an_empty_directory(tmp_path: Path, path: str) -> None:
    (tmp_path / path).parent.mkdir(parents=True)
    (tmp_path / path).touch()
    with pytest.raises(DataDirectoryError, match=r"has data \(\w+\) but no cluster\.json"):
        launch(tmp_path)


def test_the_scan_of_a_node_agrees_with_the_spec(tmp_path: Path) -> None:
    spec = store(tmp_path, "t", "member1", epoch=2, version=7, ancestors=(Ancestor("ab", 1, 2, 3),))
    (found,) = inventory.take(tmp_path, LOCAL).entries
    assert (found.cluster_id, found.record) == (f"{spec.cluster_id:x}", Record.of(spec))


def test_two_clusters_are_listed_and_either_can_be_selected(tmp_path: Path) -> None:
    real, empty = store(tmp_path, "real", "member1"), store(tmp_path, "empty", "member4", version=9)
    state_file.save(tmp_path, real)
    Tables.open(tmp_path / "member1" / "tables").close()
    with pytest.raises(OptionsError, match="different clusters named 'a'") as refused:
        launch(tmp_path)
    assert "on this machine; revision 1 or later; last write 20" in str(refused.value)
    with pytest.raises(DataDirectoryError, match="--cluster-id"):
        state_file.load(tmp_path, "a")
    for spec, other in ((empty, real), (real, empty), (empty, real)):
        assert f"--cluster-id {spec.cluster_id:x}`" in str(refused.value)
        told: list[str] = []
        assert launch(tmp_path, told, cluster_id=f"{spec.cluster_id:X}") == spec
        assert [f"--cluster-id {other.cluster_id:x} selects" in line for line in told] == [True]
        state_file.save(tmp_path, spec)
        assert launch(tmp_path) == state_file.load(tmp_path, "a") == spec
    shutil.rmtree(tmp_path / "member4")
    (tmp_path / "cluster.json").unlink()
    with pytest.raises(OptionsError, match="set aside"):
        launch(tmp_path)


def test_a_returning_disk_does_not_displace_a_restored_cluster(tmp_path: Path) -> None:
    old = store(tmp_path, "old", "member2", version=50)
    state_file.save(tmp_path, old)
    restored = store(tmp_path, "new", "member1", ancestors=(Ancestor(f"{old.cluster_id:x}", 1, 2, 3),))
    with pytest.raises(DataDirectoryError, match="refusing to overwrite"):
        state_file.save(tmp_path, restored)
    running = DataDirectory.open(tmp_path / "member2", old.cluster_id, old.members[0].id, "a", "member2")
    with pytest.raises(DataDirectoryError, match="member2 is in use"):
        launch(tmp_path)
    running.close()
    assert state_file.read(tmp_path) == old
    assert launch(tmp_path) == restored
    assert state_file.read(tmp_path / f"cluster.removed-{old.cluster_id:x}") == old


@pytest.mark.parametrize("keywords", [{"must_exist": True}, {"cluster_id": "abc"}])
def test_a_cluster_that_must_exist_is_not_created(tmp_path: Path, keywords: dict[str, object]) -> None:
    assert launch(tmp_path) is None
    with pytest.raises(OptionsError, match="forbids creating it"):
        launch(tmp_path, **keywords)
