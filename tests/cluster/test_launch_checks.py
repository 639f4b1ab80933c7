"""What a launch refuses before anything runs, and what it stores."""

from __future__ import annotations

import errno
import json
import os
import socket
from pathlib import Path
from typing import Any

import msgspec
import pytest

from etcray import Cluster
from etcray.config.client_auth import ClientAuthOptions
from etcray.config.gateways import check_ports, compose_gateways
from etcray.config.options import LaunchOptions, applied, check_against_stored, check_options
from etcray.errors import ClusterRunningError, OptionsError, PortInUseError, RayError, naming_parameters
from etcray.launching.launch import checked, launch
from etcray.protocol.spec import (
    ClientApi,
    ClusterSpec,
    NodePin,
    Placement,
    Settings,
    as_founders,
    compose_members,
    derive_cluster_id,
)
from etcray.runtime import run_file, state_file
from etcray.runtime.run_file import RunRecord
from etcray.supervisor.placement.matching import (
    check_directory,
    choose_homes,
    choose_node,
    pin_of,
    spread,
    suited,
)
from etcray.support.processes import process_started
from etcray_storage.errors import DataDirectoryError, QuarantinedError
from tests.launching.steps import select
from tests.launching.test_identity import with_other_node


def make_spec(directory: Path, name: str = "here", count: int = 3) -> ClusterSpec:
    members = compose_members(name, "token", str(directory), [None] * count)
    return ClusterSpec(
        name=name,
        token="token",
        cluster_id=derive_cluster_id(name, "token"),
        founders=as_founders(members),
        members=members,
        gateways=(),
    )


@pytest.fixture(autouse=True)
def own_run_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))


# --- options ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "word"),
    [
        (LaunchOptions(nodes=2), "--nodes"),
        (LaunchOptions(nodes=0), "--nodes"),
        (LaunchOptions(gateways=0), "--gateways"),
        (LaunchOptions(replace_after=-1), "--replace-after"),
        (LaunchOptions(replace_after=float("nan")), "--replace-after"),
        (LaunchOptions(name="a/b"), "name"),
        (LaunchOptions(name=""), "name"),
        (LaunchOptions(history_retention_seconds=0), "--history-retention-age"),
        (LaunchOptions(history_retention_bytes=-1), "--history-retention-bytes"),
        (LaunchOptions(audit=1_000), "--audit must be at least 1M"),
        (LaunchOptions(audit=1 << 30, history=False), "--audit cannot be used"),
        (LaunchOptions(history=False, history_retention_revisions=5), "--no-history"),
        (LaunchOptions(listen="2379"), "--listen"),
        (LaunchOptions(listen="localhost:http"), "--listen"),
        (LaunchOptions(listen="127.0.0.1:65535", gateways=2), "65536"),
        (LaunchOptions(listen="::1:2379"), "--listen"),
        (LaunchOptions(advertise_client_urls="http://db.example:http"), "--advertise-client-urls"),
    ],
)
def test_options_that_make_no_sense_are_refused(options: LaunchOptions, word: str) -> None:
    with pytest.raises(OptionsError, match=word):
        check_options(options)


@pytest.mark.parametrize(
    ("choice", "told"),
    [
        ({"nodes": 2}, "nodes must be one of 1, 3, 5, 7, not 2"),
        ({"heartbeat_interval": 5}, "heartbeat_interval must be at least 10 ms, not 5"),
        ({"client_auth": ClientAuthOptions(bcrypt_cost=3)}, "bcrypt_cost must be between 4 and 31, not 3"),
    ],
)
def test_python_callers_read_the_names_of_parameters(
    choice: dict[str, Any], told: str, tmp_path: Path
) -> None:
    with pytest.raises(OptionsError) as refused:
        Cluster.launch(data_dir=str(tmp_path), **choice)
    assert str(refused.value) == told


def test_commands_within_an_error_stay_as_they_are_typed() -> None:
    with pytest.raises(ClusterRunningError) as refused, naming_parameters():
        raise ClusterRunningError("use another --data-dir, or `etcray down --name jobs` first")
    assert str(refused.value) == "use another data_dir, or `etcray down --name jobs` first"


def test_another_number_of_members_than_stored_is_refused(tmp_path: Path) -> None:
    with pytest.raises(OptionsError, match=r"has 3 members, --nodes 5"):
        check_against_stored(LaunchOptions(nodes=5), make_spec(tmp_path))


def test_a_port_in_use_is_found_before_anything_starts(tmp_path: Path) -> None:
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        holder.listen()
        port = holder.getsockname()[1]
        with pytest.raises(PortInUseError, match="--listen"):
            check_ports(compose_gateways(1, "127.0.0.1", port), ClientApi())
        options = LaunchOptions(name="x", data_dir=str(tmp_path), listen=f"127.0.0.1:{port}")
        with pytest.raises(PortInUseError):
            launch(options)
    assert run_file.read("x") is None
    assert not (tmp_path / "x" / "cluster.json").exists()


# --- the state file ---------------------------------------------------------------------------


def test_a_stored_cluster_is_read_back(tmp_path: Path) -> None:
    spec = make_spec(tmp_path)
    state_file.save(tmp_path, spec)
    assert state_file.load(tmp_path, "here") == spec


def test_a_moved_directory_takes_its_members_along(tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    state_file.save(old, make_spec(old))
    old.rename(new)
    stored = state_file.load(new, "here")
    assert stored is not None
    assert [member.data_directory for member in stored.members] == [
        str(new / f"member{n}") for n in (1, 2, 3)
    ]


def test_an_empty_directory_holds_no_cluster(tmp_path: Path) -> None:
    assert state_file.load(tmp_path, "here") is None


def test_members_data_without_a_state_file_is_not_taken_for_a_new_cluster(tmp_path: Path) -> None:
    (tmp_path / "member1").mkdir()
    (tmp_path / "member1" / "log").touch()
    with pytest.raises(DataDirectoryError, match="member1"):
        state_file.load(tmp_path, "here")


def test_another_clusters_directory_is_refused(tmp_path: Path) -> None:
    state_file.save(tmp_path, make_spec(tmp_path, name="there"))
    with pytest.raises(DataDirectoryError, match="holds cluster 'there', not 'here'"):
        state_file.load(tmp_path, "here")


def test_a_newer_format_is_refused_by_its_number_alone(tmp_path: Path) -> None:
    (tmp_path / "cluster.json").write_text('{"format": 99, "unheard": "of"}')
    with pytest.raises(DataDirectoryError, match="format 99"):
        state_file.load(tmp_path, "here")


@pytest.mark.parametrize("content", ["", "{", "[]", '{"format": 1}'])
def test_a_damaged_state_file_is_refused(tmp_path: Path, content: str) -> None:
    (tmp_path / "cluster.json").write_text(content)
    with pytest.raises(DataDirectoryError, match="not a cluster file"):
        state_file.load(tmp_path, "here")


@pytest.mark.parametrize("is_copy_here", [True, False])
def test_a_truncated_state_file_gives_way_to_a_members_copy(tmp_path, monkeypatch, is_copy_here) -> None:
    here, there = tmp_path / "here", tmp_path / "there"
    here.mkdir()
    nodes = with_other_node(monkeypatch, here, there)
    spec = make_spec(here)
    (here / "cluster.json").write_text('{"format": 1, "clu')
    with pytest.raises(DataDirectoryError, match="the copy in any member's directory"):
        checked(LaunchOptions(name="here"), here)
    joining = LaunchOptions(name="here", address="auto")
    assert checked(joining, here)[0] is None
    with pytest.raises(DataDirectoryError, match="not a cluster file"):
        select(joining, here, nodes, print)
    member = (here if is_copy_here else there) / "member1"
    member.mkdir(parents=True)
    state_file.save(member, spec)
    assert select(joining, here, nodes, print).token == spec.token
    assert state_file.keep_damaged(here).read_text() == '{"format": 1, "clu'


def test_a_file_of_a_newer_format_does_not_give_way_to_a_copy(tmp_path: Path) -> None:
    (tmp_path / "member1").mkdir()
    state_file.save(tmp_path / "member1", make_spec(tmp_path))
    (tmp_path / "cluster.json").write_text('{"format": 99}')
    with pytest.raises(DataDirectoryError, match="format 99"):
        state_file.load(tmp_path, "here")


def test_a_changed_token_is_refused(tmp_path: Path) -> None:
    state_file.save(tmp_path, msgspec.structs.replace(make_spec(tmp_path), token="another"))
    with pytest.raises(DataDirectoryError, match="cluster ID"):
        state_file.load(tmp_path, "here")


def test_a_directory_that_cannot_be_made_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(DataDirectoryError, match="--data-dir"):
        state_file.make_directory(tmp_path / "file" / "here")


def test_the_newest_of_several_copies_is_read(tmp_path: Path) -> None:
    spec = make_spec(tmp_path)
    for version, name in enumerate(("member1", "member2", "member3")):
        (tmp_path / name).mkdir()
        state_file.save(tmp_path / name, msgspec.structs.replace(spec, version=version))
    assert state_file.load(tmp_path, "here") == msgspec.structs.replace(spec, version=2)
    state_file.save(tmp_path, msgspec.structs.replace(spec, version=9))
    assert state_file.load(tmp_path, "here") == msgspec.structs.replace(spec, version=9)


def test_a_recovery_outdates_every_copy_of_the_epoch_before(tmp_path: Path) -> None:
    spec = msgspec.structs.replace(make_spec(tmp_path), version=70)
    (tmp_path / "member1").mkdir()
    state_file.save(tmp_path / "member1", spec)
    later = msgspec.structs.replace(
        spec, version=1, epoch=1, cluster_id=derive_cluster_id("here", "token", 1), members=spec.members[:1]
    )
    state_file.save(tmp_path, later)
    assert state_file.load(tmp_path, "here") == later


def test_a_damaged_copy_and_one_of_a_removed_member_do_not_count(tmp_path: Path) -> None:
    spec = make_spec(tmp_path)
    state_file.save(tmp_path, spec)
    for name in ("member1", "member2"):
        (tmp_path / name).mkdir()
    (tmp_path / "member1" / "cluster.json").write_text("{")
    state_file.save(tmp_path / "member2", msgspec.structs.replace(spec, version=5))
    state_file.set_aside(tmp_path / "member2")
    assert state_file.load(tmp_path, "here") == spec


def test_directories_are_set_aside_one_beside_the_other(tmp_path: Path) -> None:
    for _ in range(2):
        (tmp_path / "member1").mkdir()
        state_file.set_aside(tmp_path / "member1")
    state_file.set_aside(tmp_path / "member1")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["member1.removed-1", "member1.removed-2"]


def test_a_file_of_an_older_etcray_has_the_members_as_founders(tmp_path: Path) -> None:
    state_file.save(tmp_path, make_spec(tmp_path))
    content = json.loads((tmp_path / "cluster.json").read_text())
    for field in ("founders", "epoch", "version", "replace_after_seconds"):
        content["cluster"].pop(field, None)
    for member in content["cluster"]["members"]:
        member.pop("joining")
    (tmp_path / "cluster.json").write_text(json.dumps(content))
    stored = state_file.load(tmp_path, "here")
    assert stored is not None
    assert [founder.id for founder in stored.founders] == [member.id for member in stored.members]
    assert stored.replace_after_seconds == 60


def test_two_launches_do_not_share_a_directory(tmp_path: Path) -> None:
    first = state_file.LaunchLock(tmp_path)
    with pytest.raises(ClusterRunningError, match=str(os.getpid())) as refused:
        state_file.LaunchLock(tmp_path)
    assert f"Cluster.connect({tmp_path.name!r}) connects to it" in str(refused.value)
    first.release()
    state_file.LaunchLock(tmp_path).release()


def test_a_member_that_lost_its_directory_is_not_started_empty(tmp_path: Path) -> None:
    member = make_spec(tmp_path).members[0]
    with pytest.raises(QuarantinedError, match="gone"):
        check_directory(member)
    (tmp_path / "member1").mkdir()
    with pytest.raises(QuarantinedError, match="gone"):
        check_directory(member)
    (tmp_path / "member1" / "identity.json").touch()
    check_directory(member)


def test_a_members_directory_of_somebody_else_is_refused_with_what_to_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "member1").mkdir()

    def deny(_path: Path) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(Path, "iterdir", deny)
    with pytest.raises(
        DataDirectoryError, match=r"member1 cannot be opened .* make it readable and writable"
    ):
        check_directory(make_spec(tmp_path).members[0])


# --- the run record ---------------------------------------------------------------------------


def make_record(process_id: int, started: float) -> RunRecord:
    return RunRecord(
        name="here", data_directory="/x", process_id=process_id, process_started=started, is_command=True
    )


def test_a_run_record_is_found_by_name_and_removed() -> None:
    record = make_record(os.getpid(), process_started(os.getpid()))
    run_file.write(record)
    assert run_file.read("here") == record
    assert [found.name for found in run_file.read_all()] == ["here"]
    assert record.launcher_lives
    run_file.remove("here")
    assert run_file.read("here") is None


def test_a_run_directory_that_cannot_be_written_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").touch()
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "file" / "run"))
    options = LaunchOptions(name="here", data_dir=str(tmp_path), listen="127.0.0.1:0")
    with pytest.raises(OptionsError, match=r"file/run: Not a directory\. Set ETCRAY_RUN_DIR"):
        launch(options)
    assert run_file.read("here") is None
    state_file.LaunchLock(tmp_path / "here").release()


def test_a_record_holds_again_if_a_launch_beside_it_fails(tmp_path: Path) -> None:
    """A cluster in somebody else's Ray goes on when its launcher has ended."""
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))  # and does not listen
        ray = f"127.0.0.1:{holder.getsockname()[1]}"
        record = msgspec.structs.replace(make_record(os.getpid(), 1.0), ray_address=ray)
        run_file.write(record)
        options = LaunchOptions(name="here", data_dir=str(tmp_path), listen="127.0.0.1:0", address=ray)
        with pytest.raises(RayError):
            launch(options)
    assert run_file.read("here") == record


def test_a_used_again_process_id_is_not_the_launcher() -> None:
    assert not make_record(os.getpid(), process_started(os.getpid()) + 1).launcher_lives


def test_a_name_that_runs_elsewhere_is_refused(tmp_path: Path) -> None:
    run_file.write(make_record(os.getppid(), process_started(os.getppid())))
    options = LaunchOptions(name="here", data_dir=str(tmp_path), listen="127.0.0.1:0")
    with pytest.raises(ClusterRunningError, match=str(os.getppid())):
        launch(options)


# --- nodes ------------------------------------------------------------------------------------


def node(node_id: str, hostname: str, address: str) -> dict[str, object]:
    return {"NodeID": node_id, "NodeManagerHostname": hostname, "NodeManagerAddress": address, "Alive": True}


def test_a_pin_finds_its_machine_after_ray_was_restarted_there() -> None:
    nodes = [node("new", "a", "10.0.0.1"), node("other", "b", "10.0.0.2")]
    assert choose_node(NodePin(hostname="a", address="10.0.0.1"), nodes, 0) == "new"


def test_a_pin_finds_its_machine_under_a_new_address() -> None:
    assert choose_node(NodePin(hostname="a", address="10.0.0.9"), [node("n", "a", "10.0.0.1")], 0) == "n"


def test_actors_take_turns_where_several_nodes_run_on_one_machine() -> None:
    nodes = [node(name, "a", "10.0.0.1") for name in ("z", "x", "y")]
    pin = NodePin(hostname="a", address="10.0.0.1")
    assert [choose_node(pin, nodes, place) for place in range(4)] == ["x", "y", "z", "x"]


def named(node_id: str, name: str) -> dict[str, object]:
    return {**node(node_id, "a", "10.0.0.1"), "NodeName": name}


def test_a_pin_of_a_named_node_means_no_other() -> None:
    nodes = [named("x", "left"), named("y", "right"), named("z", "10.0.0.1")]
    pins = [pin_of(each) for each in nodes]
    assert [pin.node_name for pin in pins] == ["left", "right", ""]
    assert choose_node(pins[1], nodes, 0) == "y"
    with pytest.raises(LookupError, match="named right"):
        choose_node(pins[1], nodes[:1], 0)
    assert choose_node(pins[2], nodes[:1], 0) == "x"


def test_members_spread_over_the_nodes_that_have_the_fewest() -> None:
    a, b, c = (NodePin(hostname=name, address="10.0.0.1") for name in "abc")
    assert spread([a, b, c], [], 5) == [a, b, c, a, b]
    assert spread([a, b, c], [a, b], 1) == [c]
    assert spread([a, b], [a, b, None], 2) == [a, b]
    assert spread([a, a, b], [a], 2) == [a, b]


def described(number: int, zone: str = "", **resources: float) -> dict[str, Any]:
    labels = {"ray.io/availability-zone": zone, "disk": "ssd"} if zone else {}
    return {
        **node(str(number), f"host{number}", f"10.0.0.{number}"),
        "Labels": labels,
        "Resources": resources,
    }


def test_members_are_spread_over_zones_first_so_that_a_lost_zone_leaves_a_majority() -> None:
    nodes = [described(1, "a"), described(2, "a"), described(3, "a"), described(4, "b"), described(5, "c")]
    homes = choose_homes(nodes, [], 5, Placement())
    assert [pin.hostname for pin in homes] == ["host1", "host4", "host5", "host2", "host4"]
    later = [*(each for each in nodes if each["NodeID"] != "4"), described(6, "b")]
    assert [pin.hostname for pin in choose_homes(later, homes[:3], 1, Placement())] == ["host6"]
    assert choose_homes(nodes, [], 2, Placement(zone_label="rack")) == [pin_of(each) for each in nodes[:2]]


@pytest.mark.parametrize(
    ("words", "hosts"),
    [
        ("any", [1, 2, 3]),
        ("disk=ssd", [2]),
        ("etcd", [3]),
        ("host1,10.0.0.3", [1, 3]),
        ("disk=hdd", []),
    ],
)
def test_members_live_where_a_person_says(words: str, hosts: list[int]) -> None:
    nodes = [described(1, etcd=0.0), described(2, "a"), described(3, etcd=1.0)]
    stored = Settings(placement=Placement(members_on=("before",)))
    placement = applied(stored, LaunchOptions(members_on=words)).placement
    assert [each["NodeID"] for each in suited(nodes, placement.members_on)] == [str(host) for host in hosts]
    assert applied(Settings(placement=placement), LaunchOptions()).placement == placement
    if not hosts:
        with pytest.raises(LookupError, match="disk=hdd"):
            choose_homes(nodes, [], 1, placement)


def test_a_pin_never_falls_back_to_another_machine() -> None:
    with pytest.raises(LookupError, match=r"a \(10.0.0.1\)"):
        choose_node(NodePin(hostname="a", address="10.0.0.1"), [node("n", "b", "10.0.0.1")], 0)
