"""A real kube-apiserver stores its objects in etcray, and SQL shows what kubectl shows."""

from __future__ import annotations

import json
import shutil

import pytest

from etcray import Client, Cluster
from tests.storage.kubernetes.api_server import api_server
from tests.storage.kubernetes.scenario import play, stored_part
from tests.storage.kubernetes.test_sql import check_view

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long("starts kube-apiserver"),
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
        check_view(client.sql("FROM kubernetes_history").arrow().to_pylist(), records)

        resources = set(kubectl("api-resources", "--verbs=list", "-o", "name").split()) - OTHER_FORMS
        listed = kubectl("get", ",".join(resources), "-A", "-o", "json", "--show-managed-fields")
        sql = "SELECT mod_revision, value_json FROM history WHERE value[:4] = 'k8s\\x00'::BLOB"
        decoded = dict(client.sql(sql).fetchall())
        kinds = []
        for shown in json.loads(listed)["items"]:
            if found := decoded.get(int(shown["metadata"]["resourceVersion"])):
                assert json.loads(found) == stored_part(shown)
                kinds.append(shown["kind"])
        print(f"{len(kinds)} objects of {len(set(kinds))} kinds are equal")
        assert len(kinds) > 150
        assert len(set(kinds)) > 20
