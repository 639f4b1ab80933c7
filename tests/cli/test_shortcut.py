"""Commands that a gateway can answer join no Ray, and read many objects in one request."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from etcray.cli.cluster import shortcut
from etcray.cli.main import app
from etcray.client import Client
from etcray.client.core import steps
from etcray.protocol.history import PrefixSpace, SpaceReply, encode
from etcray.protocol.status import decode_status
from etcray.runtime import gateway_records, ray_connection, run_file
from etcray.support.release import VERSION
from etcray_storage.protocol.own_keys import QUEUES
from tests.cli.test_running_clusters import STATUS
from tests.cli.test_status import History, JoinedError, record_gateway, wait_until_served, without_ray
from tests.gateway.json_calls import post, request
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.gateway.operations.planning_supervisor import PlanningSupervisor
from tests.gateway.serving import ServingGateway
from tests.suites import seeds
from tests.transport.conftest import own_run_directory

__all__ = ["own_run_directory", "without_ray"]

pytestmark = pytest.mark.slow

COMMANDS = ("history status --name=test", "member list --name=test", "list")


class HistoryWithSpace(History):
    async def space(self) -> bytes:
        return encode(SpaceReply(prefixes=[PrefixSpace("/jobs/", 1000)]))


class SupervisorWithHistory(PlanningSupervisor):
    history_version = VERSION

    async def status(self) -> bytes:
        history = replace(STATUS.history, version=self.history_version)
        return encode(replace(decode_status(await super().status()), history=history))


@pytest.fixture
def launched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedCluster]:
    """A cluster as `etcray up` records it. Joining its Ray raises JoinedError."""

    def join(*_: object) -> None:
        raise JoinedError

    monkeypatch.setattr(ray_connection, "join", join)
    monkeypatch.setattr(shortcut, "SECONDS", 30.0)
    with ServedCluster(tmp_path, nodes=1) as cluster:
        wait_until_served(cluster)
        cluster.server.feed.supervisor = SupervisorWithHistory(cluster)
        cluster.server.sql.channel, cluster.server.sql.is_kept = HistoryWithSpace(None), True
        record_gateway(cluster)
        [gateway] = gateway_records.living()
        launcher = {"process_id": gateway.process_id, "process_started": gateway.process_started}
        ray = {"ray_address": "127.0.0.1:1", "ray_directory": "private"}
        about = {
            "name": "test",
            "data_directory": gateway.data_directory,
            "cluster_id": cluster.spec.cluster_id,
        }
        run_file.write(run_file.RunRecord(**about, **launcher, **ray, is_command=True))
        yield cluster


def answer(command: str) -> Any:
    return json.loads(CliRunner().invoke(app, [*command.split(), "--json"], catch_exceptions=False).stdout)


def assert_ray_is_joined(*more: str) -> None:
    for command in COMMANDS:
        with pytest.raises(JoinedError):
            answer(" ".join([command, *more]))


def test_ray_is_joined_only_if_the_gateway_cannot_answer(launched: ServedCluster) -> None:
    history, members, listed = map(answer, COMMANDS)
    assert (history["rows"], history["prefixes"]) == (4, [{"prefix": "/jobs/", "bytes": 1000}])
    assert [(one["name"], one["client_urls"]) for one in members["members"]] == [
        ("m1", [f"http://{launched.address}"])
    ]
    assert [(one["name"], one["ray_address"]) for one in listed["clusters"]] == [("test", "127.0.0.1:1")]
    assert "using cluster test" in CliRunner().invoke(app, ["member", "list"]).stderr
    assert_ray_is_joined("--address=127.0.0.1:1")

    record = run_file.read("test")
    run_file.write(replace(record, cluster_id=1))
    assert_ray_is_joined()
    run_file.write(record)

    supervisor = launched.server.feed.supervisor
    supervisor.is_dead = True
    assert_ray_is_joined()
    supervisor.is_dead, supervisor.history_version = False, "0.3.0"
    assert answer(COMMANDS[0])["prefixes"] is None
    assert launched.get("/cluster/history-space")[0] == 503
    supervisor.history_version = VERSION

    with Client(launched.address) as client:
        for name in ("root", "ann"):
            client.auth.add_user(name, "secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()
    assert_ray_is_joined()
    for user, status in (("ann", 403), ("root", 200)):
        login = post(launched.address, "auth/authenticate", {"name": user, "password": "secret"})
        headers = {"Authorization": login.fields["token"]}
        assert request(launched.address, "GET", "/cluster/history-space", headers=headers).status == status


@pytest.mark.parametrize("seed", seeds(1, long=20))
def test_queue_ls_reads_many_queues_in_one_request(seed: int) -> None:
    rng = random.Random(seed)
    with ServingGateway() as gateway, Client(gateway.address) as client:
        names = {"".join(rng.choices("ab/%é ", k=rng.randint(1, 5))) for _ in range(40)}
        for name in names:
            client.queue(name).put_many(range(rng.randint(1, 3)), delay=rng.choice([0, 3600]))
        for stray in (b"/", b"a", b"zzz"):
            client.put(QUEUES + stray, "")
        large = client.queue(rng.choice(sorted(names)))._layout.prefix
        for number in range(steps.NAMES_PAGE_KEYS + 1):
            client.put(large + b"other/%d" % number, "")
        before = gateway.call(gateway.server.counters).reads
        listed = answer(f"queue ls --endpoints={gateway.address}")["queues"]
        assert gateway.call(gateway.server.counters).reads - before <= 8
        assert sorted(one["name"] for one in listed) == sorted(names)
        for one in listed:
            timeless = {"oldest_ready_seconds": None}
            assert one | timeless == asdict(client.queue(one["name"]).stats()) | timeless
