"""`etcray status` without Ray: through a gateway in front of real members."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from etcray.cli.cluster import through_ray
from etcray.cli.main import app
from etcray.client import Client
from etcray.errors import ClusterNotFoundError, OptionsError, RayError
from etcray.health import kinds
from etcray.health.supervised import Copies, Observations, assess
from etcray.health.unsupervised import view_of
from etcray.protocol.history import BackupStatus, HistoryStatus, encode
from etcray.protocol.spec import BackupPlan, ClientTls, GatewaySpec
from etcray.protocol.status import AlarmReport, as_json, from_json
from etcray.runtime import gateway_records, ray_connection, run_file
from etcray_storage.protocol.types import NOBODY, MemberId
from tests.cli.test_running_clusters import STATUS
from tests.gateway.metrics.served_cluster import SHORT_TIMING, ServedCluster
from tests.gateway.operations.planning_supervisor import PlanningSupervisor
from tests.gateway.tls.authority import Authority, self_signed
from tests.transport.conftest import own_run_directory
from tests.waiting import wait_for

__all__ = ["own_run_directory"]


@pytest.fixture(autouse=True)
def without_ray(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(ray_connection, "started_here", lambda: "")
    monkeypatch.setattr(ray_connection, "configured_address", lambda: "")
    monkeypatch.setattr(ray_connection, "is_connected", lambda: False)
    monkeypatch.setattr(through_ray, "_needs_child", lambda: False)
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedCluster]:
    with ServedCluster(tmp_path_factory.mktemp("status")) as serving:
        wait_until_served(serving)
        yield serving


def wait_until_served(cluster: ServedCluster) -> None:
    leader = cluster.leader().spec.id
    members = cluster.board.members.values()
    wait_for(lambda: all(one.status().leader == leader and one.status().members for one in members) or None)


def run(*words: str) -> tuple[int, str]:
    done = CliRunner().invoke(app, ["status", *words], catch_exceptions=False)
    return done.exit_code, done.stdout


def record_gateway(cluster: ServedCluster, tls: ClientTls | None = None) -> None:
    gateway = GatewaySpec(index=0, host="127.0.0.1", port=int(cluster.address.rpartition(":")[2]))
    assert gateway_records.write(replace(cluster.spec, client_tls=tls), gateway) == ""


class History:
    """A gateway's channel to a history that only reports its status."""

    def __init__(self, backup: BackupStatus | None) -> None:
        self._backup = backup

    async def status(self) -> bytes:
        numbers: dict[str, Any] = {
            one.name: 0 for one in msgspec.structs.fields(HistoryStatus) if one.required
        }
        numbers |= {"revision": 7, "is_following": True, "problem": "", "damage": []}
        return encode(HistoryStatus(**numbers, backup=self._backup, has_backup_schedule=bool(self._backup)))


@pytest.mark.slow
def test_a_worker_finds_its_gateway_while_the_head_is_down(cluster, monkeypatch):
    with pytest.raises(ClusterNotFoundError):
        run()
    record_gateway(cluster)

    def refuse(address, *_):
        raise RayError(f"no Ray answers at {address}")

    monkeypatch.setattr(ray_connection, "join", refuse)
    for words in ((), ("--name=test",), ("--address=auto",), ("--address=127.0.0.1:1",)):
        code, text = run(*words)
        assert code == 0
        assert text.startswith(f"cluster test still serves at {cluster.address} with m1, m2, m3; m")
        assert "nothing is restarted or replaced" in text
        assert re.search(r"(?m)^consequences: .*cannot be checked", text)
    assert "unsupervised" in CliRunner().invoke(app, ["list"]).stdout
    with pytest.raises(ClusterNotFoundError):
        run("--name=other")


def test_the_record_of_an_ended_gateway_is_ignored_and_removed(cluster):
    record_gateway(cluster)
    directory = run_file.run_directory() / gateway_records.DIRECTORY
    [path] = directory.iterdir()
    path.rename(ended := directory / "ended.json")
    ended.write_text(json.dumps(json.loads(ended.read_text()) | {"boot_id": "earlier"}))
    (directory / "foreign.json").write_text("{}")
    assert gateway_records.living() == []
    record_gateway(cluster)
    assert {one.name for one in directory.iterdir()} == {path.name, "foreign.json"}


class JoinedError(Exception):
    """The command went on to join Ray."""


@pytest.mark.slow
def test_the_launching_machine_joins_ray_only_if_its_gateway_cannot_tell_everything(cluster, monkeypatch):
    def join(*_):
        raise JoinedError

    def refuse(address):
        raise RayError(f"no Ray answers at {address}")

    supervisor = PlanningSupervisor(cluster)
    monkeypatch.setattr(cluster.server.feed, "supervisor", supervisor)
    monkeypatch.setattr(ray_connection, "join", join)
    monkeypatch.setattr(ray_connection, "check_reachable", lambda _: None)
    monkeypatch.setattr("etcray.cli.cluster.sources.SHORTCUT_SECONDS", 30.0)
    record_gateway(cluster)
    [gateway] = gateway_records.living()
    record = run_file.RunRecord(
        name="test",
        data_directory=gateway.data_directory,
        process_id=gateway.process_id,
        process_started=gateway.process_started,
        is_command=False,
        ray_address="127.0.0.1:1",
        cluster_id=cluster.spec.cluster_id,
    )
    run_file.write(replace(record, cluster_id=1))
    with pytest.raises(JoinedError):
        run("--name=test")
    run_file.write(record)
    code, text = run("--name=test", "--json")
    seen = json.loads(text)
    assert (code, seen["supervised"], seen["data_directory"]) == (0, True, gateway.data_directory)
    with pytest.raises(JoinedError):
        run("--name=test", "--address=127.0.0.1:1")
    supervisor.is_dead = True
    with pytest.raises(JoinedError):
        run("--name=test")
    supervisor.is_dead = False
    with monkeypatch.context() as patch:
        patch.setattr(gateway_records, "living", list)
        run_file.write(replace(record, ray_directory="private", endpoints=(cluster.address,)))
        assert run("--name=test")[0] == 0
    monkeypatch.setattr(ray_connection, "check_reachable", refuse)
    supervisor.is_dead = True
    assert (
        run("--name=test")[1].splitlines()[1].startswith("cause: Ray's head at 127.0.0.1:1 does not answer")
    )


@pytest.mark.slow
def test_an_endpoint_gives_the_supervisors_status_while_it_answers(cluster, monkeypatch):
    supervisor, at = PlanningSupervisor(cluster), f"--endpoints={cluster.address}"
    monkeypatch.setattr(cluster.server.feed, "supervisor", supervisor)
    code, text = run(at, "--require=healing")
    assert (code, "is ready" in text, "gateway0 on" in text) == (0, True, True)
    supervisor.is_dead = True
    assert run(at)[0] == 0
    code, text = run(at, "--require=healing", "--json")
    seen = json.loads(text)
    assert (code, seen["supervised"], seen["serving"]) == (4, False, True)
    assert seen["degraded"]["healing"] == [kinds.SUPERVISOR_DOWN.meaning]
    assert seen["leader"] == cluster.leader().spec.name
    with pytest.raises(ClusterNotFoundError, match="serves cluster 'test', not 'other'"):
        run(at, "--name=other")
    with pytest.raises(OptionsError, match="mutually exclusive"):
        run(at, "--address=auto")
    with pytest.raises(ClusterNotFoundError, match=r"no gateway answers\..*does not use TLS"):
        run(f"--endpoints=https://{cluster.address}")


@pytest.mark.parametrize(
    ("backup", "reason"),
    [
        (BackupStatus(7, 1_000), ""),
        (None, "no backups are scheduled"),
        (BackupStatus(), "no backup has been found in --backup-dir yet"),
        (BackupStatus(7, 1_000, "the disk is full"), "the last backup failed: the disk is full"),
        (BackupStatus(7, 1_000, warning="a part is damaged"), "a part is damaged"),
        (BackupStatus(7, 1_000, is_overdue=True), "a backup is overdue"),
    ],
)
def test_backups_are_judged_alike_with_and_without_the_supervisor(cluster, monkeypatch, backup, reason):
    monkeypatch.setattr(cluster.server.sql, "is_kept", True)
    monkeypatch.setattr(cluster.server.sql, "channel", History(backup))
    code, text = run(f"--endpoints={cluster.address}", "--require=backups")
    assert "history at revision 7" in text
    assert (code, f"degraded backups: {reason}" in text) == (4 * bool(reason), bool(reason))
    fields = {
        f"backup_{key}": value for key, value in msgspec.structs.asdict(backup or BackupStatus()).items()
    }
    history = replace(STATUS.history, **fields, backup_directory="/saved" if backup else "")
    found = assess(replace(STATUS, history=history), Observations(copies=Copies(1, 1)))
    reasons = [one.message for one in found if kinds.BACKUPS in one.degrades]
    assert [one[: len(reason)] for one in reasons] == [reason] * bool(reason)


def test_a_backup_is_overdue_after_two_intervals_and_at_least_a_minute_more():
    for every, is_continuous, limit in ((3600, False, 7200), (10, False, 70), (3600, True, 60)):
        plan = BackupPlan(directory="/saved", every_seconds=every, is_continuous=is_continuous)
        assert (plan.is_overdue(limit), plan.is_overdue(limit + 1)) == (False, True)


def test_a_status_survives_its_json():
    alarm = AlarmReport(kind="NOSPACE", member=MemberId(0xFA), name="", refuses="puts", advice="")
    for status in (STATUS, replace(STATUS, leader=NOBODY, alarms=(alarm,))):
        history = replace(status.history, imports=[])
        assert from_json(json.loads(json.dumps(as_json(status)))) == replace(status, history=history)


def test_a_broken_link_is_told_from_a_lost_quorum(cluster):
    leading = cluster.leader().status()
    first, second = (cluster.board.members[member].status() for member in cluster.followers())

    def hearing(seconds):
        """The leader's status if it last heard `second` so long ago."""
        peers = [
            replace(one, heard_seconds_ago=seconds * (one.member == second.member)) for one in leading.peers
        ]
        return replace(leading, peers=tuple(peers))

    def problems(*statuses):
        view = view_of("test", 1, statuses)
        return "; ".join(filter(None, (view.quorum_warning, *view.broken_links)))

    assert problems(hearing(0), first, second) == ""
    assert problems(first).startswith(f"this gateway does not reach the leader {leading.name}")
    assert (
        problems(hearing(0), first) == f"this gateway does not reach {second.name}, which the leader reaches"
    )
    assert problems(hearing(9), first).startswith("one more failure would cost the quorum: 2 of 3")
    assert f"{second.name} runs, but does not answer the leader" in problems(hearing(9), first, second)
    first, second = (replace(one, leader=NOBODY) for one in (first, second))
    assert problems(first) == "there is no quorum: 1 of 3 voters answer, and the quorum is 2"
    assert problems(first, second).startswith("there is no leader, although 2 of 3 voters answer")
    assert problems() == "no member answers"


@pytest.mark.slow
def test_tls_and_authentication_with_and_without_a_quorum(tmp_path):
    authority = Authority(tmp_path)
    server = authority.issue("server")
    tls = ClientTls(cert_file=server.cert, key_file=server.key)
    with ServedCluster(tmp_path / "cluster", tls=tls, timing=SHORT_TIMING) as cluster:
        wait_until_served(cluster)
        cluster.server.dispatcher.router.request_seconds = 2.0
        cluster.server.feed.supervisor = supervisor = PlanningSupervisor(cluster)
        with Client(cluster.address, ca=str(authority.cert), user="root", password="secret") as root:
            root.auth.add_role("root")
            for user in ("root", "ann"):
                root.auth.add_user(user, "secret")
            root.auth.grant_role("root", "root")
            root.auth.enable()
        with Client(cluster.address, ca=str(authority.cert), user="root", password="secret") as root:
            token = root.auth.token()
        at = f"--endpoints={cluster.address}", f"--cacert={authority.cert}"
        with pytest.raises(ClusterNotFoundError, match="cannot be verified"):
            run(f"--endpoints=https://{cluster.address}")
        supervisor.doing = "adding member4"
        code, text = run(*at, "--require=healing")
        assert (code, "log in with --user" in text) == (4, True)
        assert ("MembershipChanging" in text, "member4" in text) == (True, False), (
            "no details without a login"
        )
        supervisor.doing = ""
        assert "tuning" in json.loads(run(*at, "--user=root:secret", "--json")[1])
        seen = json.loads(run(*at, "--user=ann:secret", "--json")[1])
        assert (seen["supervised"], "tuning" in seen) == (True, False)

        # A gateway that was found by its record gets a password only if it has the recorded certificate.
        record_gateway(cluster, replace(tls, cert_file=self_signed(tmp_path, "other").cert))
        assert "cannot be verified" in run("--user=root:secret")[1]
        record_gateway(cluster, tls)
        assert "is ready" in run("--user=root:secret")[1]

        supervisor.is_dead = True
        last = cluster.leader()
        stopped = [cluster.board.members[member].spec.name for member in cluster.followers()]
        for member in cluster.followers():
            cluster.stop(member)
        wait_for(lambda: last.status().leader == NOBODY or None)
        code, text = run(f"--auth-jwt-token={token}")
        assert (code, "quorum" in text.splitlines()[0], text.count(" unknown  ")) == (3, True, 2)
        for login in ((), ("--user=root",), ("--user=root:secret",)):  # a prompt would fail
            code, text = run(*login, "--require=backups")
            headline, cause, step, *_ = text.splitlines()
            assert (code, "does not serve" in headline, "quorum" in headline) == (3, True, True)
            assert (cause.startswith("cause: "), step.startswith("next: Bring back")) == (True, True)
            assert ("--user" in text, "which needs a quorum" in text) == (False, True)
            assert all(name in cause for name in stopped)
            assert "1 of 3" not in text, "no details without a login"
