"""Every Prometheus target of a real cluster can be scraped: members, gateways and the history."""

from __future__ import annotations

import json
import urllib.request

import pytest

from etcray import Cluster
from tests.gateway.metrics.reading import read_page
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster


def test_every_target_has_a_page(cluster: Cluster) -> None:
    with cluster.client() as client:
        revision = client.put("metrics/key", "v").revision
    cluster.sql("SELECT 1")  # waits for the history, which starts last
    with urllib.request.urlopen(f"http://{cluster.endpoints[0]}/metrics/targets", timeout=10) as response:
        targets = json.load(response)
    pages = {}
    for target in targets:
        labels = target["labels"]
        assert labels["cluster"] == "shared"
        url = f"http://{target['targets'][0]}{labels['__metrics_path__']}"
        with urllib.request.urlopen(url, timeout=10) as response:
            pages[labels["role"], labels["instance"]] = read_page(response.read().decode())
        if labels["role"] == "history":
            wait_for(lambda url=url: _history_revision(url) >= revision or None, "the history to follow")
    names = {member.name for member in cluster.status().members}
    assert {name for role, name in pages if role == "member"} == names
    assert {name for role, name in pages if role == "gateway"} == set(cluster.endpoints)
    assert ("history", "history") in pages
    assert "etcray_healthy" in pages["conditions", f"conditions@{cluster.endpoints[0]}"]
    of_members = [page for (role, _), page in pages.items() if role == "member"]
    assert sum(page["etcd_server_is_leader"].value() for page in of_members) == 1
    assert len({labels for page in of_members for _, labels in page["etcd_server_id"].samples}) == len(names)


def _history_revision(url: str) -> float:
    with urllib.request.urlopen(url, timeout=10) as response:
        return read_page(response.read().decode())["etcray_history_revision"].value()
