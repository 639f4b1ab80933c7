"""Members of a real cluster come and go: by etcray, by etcdctl, and automatically when one is lost."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcray import Cluster
from etcray.cluster import Teller
from etcray.errors import MembershipError
from etcray.protocol.status import ClusterStatus, MemberReport
from etcray_bench import failures
from tests.cluster.leaders import ask, leader_of, pause_leader
from tests.cluster.test_cli_sql import run
from tests.cluster.writers import Writers, kill
from tests.etcd_tools import Etcdctl, require_release
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster


@pytest.fixture
def whole(cluster: Cluster) -> Iterator[Cluster]:
    """Each test gets three voters that serve, and leaves three, although not the same."""
    wait_until_whole(cluster)
    yield cluster
    wait_until_whole(cluster)


@pytest.fixture
def ctl(cluster: Cluster) -> Etcdctl:
    found = require_release("etcdctl")
    return Etcdctl(found.etcdctl, found.version, cluster.endpoints[0])


def is_whole(status: ClusterStatus, voters: int = 3) -> bool:
    members = status.members
    return (
        status.ready
        and len(members) == voters
        and all(member.phase == "serving" and member.client_urls for member in members)
        and not any(member.learner or "?" in member.peer_urls[0] for member in members)
    )


def wait_until_whole(cluster: Cluster) -> None:
    wait_for(lambda: is_whole(cluster.status()), "three voters that serve")


def listed(ctl: Etcdctl) -> dict[str, list[str]]:
    """The members by id, as etcdctl prints them."""
    lines = [line.split(", ") for line in ctl.ok("member", "list").splitlines()]
    return {line[0]: line[1:] for line in lines}


def check_revisions(cluster: Cluster) -> None:
    """All members end with the same."""
    wait_for(lambda: len({m.revision for m in cluster.status().members}) == 1, "equal members")


# --- what clients see -------------------------------------------------------------------------


def test_members_are_listed_as_started_with_their_client_urls(whole: Cluster, ctl: Etcdctl) -> None:
    members = listed(ctl)
    status = whole.status()
    for member in status.members:
        expected = ["started", member.name, f"ray://{whole.name}/{member.name}"]
        assert members[f"{member.id:x}"][:3] == expected
    lines = [line.split(", ") for line in ctl.ok("endpoint", "status", "--cluster").splitlines()]
    assert {line[1]: line[0] for line in lines} == {member: found[3] for member, found in members.items()}
    leading = [line[0] for line in lines for cell in line if cell == "true"]
    assert leading == [f"http://{whole.endpoints[0]}"], "one leader, with the gateway's URL, and no learner"
    assert ctl.ok("endpoint", "health", "--cluster").count("is healthy") == 3


# --- by etcdctl alone -------------------------------------------------------------------------


def test_a_member_that_etcdctl_adds_is_started_automatically(whole: Cluster, ctl: Etcdctl) -> None:
    before = set(listed(ctl))
    ctl.ok("member", "add", "guest", "--peer-urls=http://guest:2380")
    (added,) = set(listed(ctl)) - before
    wait_for(lambda: listed(ctl)[added][0] == "started", "the new member")
    wait_for(lambda: is_whole(whole.status(), 4), "four voters")
    name = listed(ctl)[added][1]
    directory = next(Path(m.data_directory) for m in whole.status().members if m.name == name)
    assert directory.is_dir()
    ctl.ok("member", "remove", added)
    wait_until_whole(whole)
    assert added not in listed(ctl)
    wait_for(lambda: not directory.exists(), "its directory to be set aside")
    assert list(directory.parent.glob(f"{name}.removed-*"))


@pytest.mark.cluster(elections=True)
def test_etcdctl_moves_the_leader(whole: Cluster, ctl: Etcdctl) -> None:
    leader = leader_of(whole)
    follower = next(member for member in whole.status().members if member.id != leader.id)
    ctl.ok("move-leader", f"{follower.id:x}")
    assert ask(whole, follower).role == "leader"
    whole.move_leader(leader.name)
    assert whole.status().leader == leader.id


# --- in one step ------------------------------------------------------------------------------


@pytest.mark.cluster(elections=True)
def test_membership_changes_and_the_leaders_removal_cause_no_client_error(
    whole: Cluster, is_long: bool
) -> None:
    """The last of these changes goes on after the supervisor was killed."""
    steps: list[str] = []
    with Writers(whole.endpoints[0], count=4) as writers:
        writers.progress(20)
        leader = leader_of(whole)
        whole.remove_member(leader.name, tell=steps.append)
        for size in (5, 3, 1) if is_long else (1,):
            writers.progress(20)
            status = whole.resize(size)
            assert is_whole(status, size), status
        writers.progress(20)
        status = grow_while_the_supervisor_is_killed(whole)
        assert is_whole(status), status
        writers.progress(20)
        writers.stop()
        with whole.client() as client:
            writers.check(client)
    check_revisions(whole)
    assert leader.id not in [member.id for member in status.members]
    with pytest.raises(MembershipError, match="another name"):
        whole.add_member(leader.name)


def grow_while_the_supervisor_is_killed(cluster: Cluster) -> ClusterStatus:
    """To three."""
    status: list[ClusterStatus] = []
    told = threading.Event()
    tell: Teller = lambda _step: told.set()  # noqa: E731
    growth = threading.Thread(target=lambda: status.append(cluster.resize(3, tell=tell)))
    growth.start()
    assert told.wait(60)
    failures.kill(cluster.status().supervisor.process_id)
    growth.join()
    return status[0]


def test_members_have_their_own_client_urls_also_with_authentication(whole: Cluster, ctl: Etcdctl) -> None:
    expected = {member: fields[3] for member, fields in listed(ctl).items()}
    assert len(set(expected.values())) == 3
    with whole.client() as anybody:
        anybody.auth.add_user("root", "pw")
        anybody.auth.add_role("root")
        anybody.auth.grant_role("root", "root")
        anybody.auth.enable()
    try:
        shown = json.loads(run("", "member", "list", "--json", "--name", whole.name)[1])
    finally:
        with whole.client(user="root", password="pw") as root:
            root.auth.disable()
            root.auth.delete_user("root")
            root.auth.delete_role("root")
    assert {one["id"]: ",".join(one["client_urls"]) for one in shown["members"]} == expected


@pytest.mark.cluster(elections=True)
def test_a_learner_is_added_promoted_and_leads_and_invalid_changes_are_refused(
    whole: Cluster, ctl: Etcdctl
) -> None:
    def etcray(*arguments: str) -> tuple[int, str, str]:
        return run("", "member", *arguments, "--name", whole.name)

    def named(told: tuple[int, str, str]) -> list[str]:
        return sorted(member["name"] for member in json.loads(told[1])["members"])

    before = sorted(member.name for member in whole.status().members)
    assert named(etcray("list", "--json")) == before
    shown = json.loads(etcray("list", "--json")[1])["members"]
    told = {one["id"]: ",".join(one["client_urls"]) for one in shown}
    assert len(set(told.values())) == len(before)
    assert told == {member: fields[3] for member, fields in listed(ctl).items()}

    code, out, errors = etcray("add", "by-hand", "--learner")
    assert code == 0, errors
    assert "by-hand" in out
    (pupil,) = [member for member in whole.status().members if member.name == "by-hand"]
    assert pupil.learner
    assert listed(ctl)[f"{pupil.id:x}"][-1] == "true"

    for member, reason in (
        ("nobody", "bad leader transferee: there is no member 'nobody'"),
        ("by-hand", "learner"),
    ):
        with pytest.raises(MembershipError, match=reason):
            whole.move_leader(member)
    assert ctl.refused("move-leader", f"{pupil.id:x}")[1].endswith("bad leader transferee")
    with pytest.raises(MembershipError, match="already a voter"):
        whole.promote_member("0x" + f"{leader_of(whole).id:x}")
    with pytest.raises(MembershipError, match="by-hand is still a learner"):
        whole.resize(5)

    wait_for(lambda: ctl.run("member", "promote", f"{pupil.id:x}").code == 0, "its promotion")
    wait_for(lambda: is_whole(whole.status(), 4), "four voters")
    whole.move_leader("by-hand")
    with whole.client() as client:
        client.put("followed", "from the newest member")

    def is_followed() -> bool:
        """Who follows the leader finds one that came later."""
        history = whole.status().history
        return history is not None and history.is_following and history.source == "by-hand"

    wait_for(is_followed, "the history to follow the newest member")
    assert whole.status().leader == pupil.id
    assert named(etcray("remove", "by-hand", "--json")) == before
    code, _, errors = etcray("remove", "by-hand")
    assert (code, "there is no member 'by-hand'" in errors) == (1, True)


# --- by itself --------------------------------------------------------------------------------


def damage_log(member: MemberReport) -> None:
    for path in Path(member.data_directory, "log").iterdir():
        damage(path)


def wipe_directory(member: MemberReport) -> None:
    Path(member.data_directory).rename(member.data_directory + "-taken")


@pytest.mark.parametrize("lose", [damage_log, wipe_directory])
def test_a_member_whose_disk_is_lost_is_replaced_automatically(
    whole: Cluster, lose: Callable[[MemberReport], None]
) -> None:
    with whole.client() as client:
        client.put("before", "damage")
    victim = pause_leader(whole)
    failures.expect(matching=rf"\b{victim.name}\b")
    lose(victim)
    kill(victim)
    wait_for(lambda: victim.id not in {m.id for m in whole.status().members}, "the replacement")
    wait_until_whole(whole)
    check_revisions(whole)


def damage(path: Path) -> None:
    """Flip bits all over the file, while its process has it open."""
    with path.open("r+b") as file:
        size = path.stat().st_size
        for offset in range(64, size, max(64, size // 64)):
            file.seek(offset)
            byte = file.read(1)
            file.seek(offset)
            file.write(bytes([byte[0] ^ 0xFF]))
