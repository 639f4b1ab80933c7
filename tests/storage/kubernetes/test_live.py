"""A real kube-apiserver stores its objects in etcray, and SQL shows what kubectl shows."""

from __future__ import annotations

import base64
import json
import random
import shutil

import pytest

from etcray import Client, Cluster
from tests.storage.kubernetes.api_server import api_server
from tests.storage.kubernetes.scenario import play, stored_part
from tests.storage.kubernetes.test_sql import check_view

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long(part="clients"),
    pytest.mark.skipif(
        not (shutil.which("kube-apiserver") and shutil.which("kubectl")),
        reason="kube-apiserver and kubectl are not on PATH",
    ),
]

OTHER_FORMS = {"componentstatuses", "events.events.k8s.io"}
"""Not stored, and another view of the same objects."""


def test_sql_shows_what_kubectl_shows(tmp_path):
    with (
        Cluster.launch(
            nodes=1, name="kube", data_dir=str(tmp_path / "data"), listen="127.0.0.1:0"
        ) as cluster,
        Client(list(cluster.endpoints), timeout=60.0) as client,
        api_server(tmp_path / "kubernetes", cluster.endpoints[0].removeprefix("http://")) as kubectl,
    ):
        records = play(kubectl, client)
        check_view(client.sql("FROM kubernetes_history", show_secrets=True).arrow().to_pylist(), records)

        resources = set(kubectl("api-resources", "--verbs=list", "-o", "name").split()) - OTHER_FORMS
        listed = kubectl("get", ",".join(resources), "-A", "-o", "json", "--show-managed-fields")
        sql = "SELECT mod_revision, value_json FROM history WHERE value[:4] = 'k8s\\x00'::BLOB"
        decoded = dict(client.sql(sql, show_secrets=True).fetchall())
        kinds = []
        for shown in json.loads(listed)["items"]:
            if found := decoded.get(int(shown["metadata"]["resourceVersion"])):
                assert json.loads(found) == stored_part(shown)
                kinds.append(shown["kind"])
        print(f"{len(kinds)} objects of {len(set(kinds))} kinds are equal")
        assert len(kinds) > 150
        assert len(set(kinds)) > 20


@pytest.mark.timeout(900)
def test_a_restarted_api_server_lists_500_mb(tmp_path):
    """That is four times the cache of each of the three members."""
    count, rng = 5_000, random.Random(1)
    options = {"name": "kube", "data_dir": str(tmp_path / "data"), "listen": "127.0.0.1:0"}

    def config_map(number):
        data = {"text": base64.b64encode(rng.randbytes(75_000)).decode()}
        return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"m{number}"}, "data": data}

    with Cluster.launch(nodes=3, **options) as cluster:
        address = cluster.endpoints[0].removeprefix("http://")
        with api_server(tmp_path / "first", address) as kubectl:
            for first in range(0, count, 100):
                items = [config_map(number) for number in range(first, first + 100)]
                given = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
                kubectl("create", "--validate=false", "-f", "-", given=given)
        with api_server(tmp_path / "second", address) as kubectl:
            # Resource version 0 is served from its cache, which it has filled with a list of all objects.
            path = "/api/v1/namespaces/default/configmaps?resourceVersion=0"
            listed = json.loads(kubectl("get", "--disable-compression", "--raw", path))["items"]
    found = {one["metadata"]["name"]: one["data"] for one in listed}
    rng.seed(1)
    assert len(found) == count
    assert all(found[f"m{number}"] == config_map(number)["data"] for number in range(count))
