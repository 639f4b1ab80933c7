"""Who sees what of the cluster, and who may change it, once users count."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from typing import Any

import pytest

from etcray.client import Client
from etcray.runtime.log_readers import LocalLogs
from tests.addons.console.browser import Browser
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.gateway.operations.planning_supervisor import PlanningSupervisor

pytestmark = pytest.mark.slow

PASSWORD = "open sesame"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedCluster]:
    """With root, and ann, who has no role at all."""
    with ServedCluster(tmp_path_factory.mktemp("users"), nodes=1) as cluster:
        cluster.leader()
        logs = tmp_path_factory.mktemp("logs")
        cluster.server.feed.supervisor = PlanningSupervisor(cluster)
        cluster.server.feed.logs = lambda *_: LocalLogs(logs)
        (logs / "member1.log").write_text("2026-12-20T10:15:01.123Z member1 slow_request key=secret\n")
        with Client(cluster.address, user="root", password=PASSWORD) as root:
            root.auth.add_role("root")
            for user in ("root", "ann"):
                root.auth.add_user(user, PASSWORD)
            root.auth.grant_role("root", "root")
            root.auth.enable()
        yield cluster


def ask(cluster: ServedCluster, path: str, user: str = "", body: object = None) -> tuple[int, Any]:
    headers = {}
    if user:
        with Client(cluster.address, user=user, password=PASSWORD) as client:
            headers["authorization"] = client.auth.token()
    connection = http.client.HTTPConnection(cluster.address, timeout=20)
    try:
        method = "GET" if body is None else "POST"
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read().splitlines()[0])
    finally:
        connection.close()


def test_the_state_is_for_users_and_all_else_for_root(guarded: ServedCluster) -> None:
    change = {"change": "add", "dry_run": True}
    for path, body in (("/cluster", None), ("/cluster/changes", change)):
        status, answer = ask(guarded, path, body=body)
        assert (status, answer["message"]) == (400, "etcdserver: user name is empty")
    _, seen = ask(guarded, "/cluster", "ann")
    assert (len(seen["members"]), seen["events"]) == (1, None)
    status, answer = ask(guarded, "/cluster/changes", "ann", change)
    assert (status, answer["message"]) == (403, "etcdserver: permission denied")
    _, seen = ask(guarded, "/cluster", "root")
    assert [event["key"] for event in seen["events"]] == ["secret"]
    assert ask(guarded, "/cluster/changes", "root", change)[0] == 200


def test_a_reader_logs_in_and_sees_what_the_role_may_see(browser: Browser, guarded: ServedCluster) -> None:
    for user, has_more in (("ann", False), ("root", True)):
        page = browser.open(f"http://{guarded.address}/#/cluster")
        page.type(user, "dialog input[name=user]")
        page.type(PASSWORD, "dialog input[type=password]")
        page.click("dialog button", "Log in")
        page.wait_for_text("Latency by stage")
        if has_more:
            page.wait_for_text("secret", ".events")
            page.click("button", "Add a member")
            page.wait_for_text("is added as a learner")
        else:
            page.wait_for_text("require the role root")
            assert "Add a member" not in page.text("body")
        assert not page.errors
        page.close()
