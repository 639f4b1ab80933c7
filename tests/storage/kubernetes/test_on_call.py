"""The console shows an incident of a real API server and its controllers as one row for each action."""

from __future__ import annotations

import json
import shutil

import pytest

from etcray import Client, Cluster
from tests.addons.console.browser import find_browser, launched
from tests.addons.console.test_time import rows_of
from tests.storage.kubernetes.api_server import api_server
from tests.storage.kubernetes.controllers import NODE, controller_manager, run_pods
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long(part="clients"),
    pytest.mark.skipif(
        not (
            all(map(shutil.which, ("kube-apiserver", "kube-controller-manager", "kubectl")))
            and find_browser()
        ),
        reason="Kubernetes' programs or Chromium are not on PATH",
    ),
]


def incident(kubectl, client, kind):
    """A scale, a rollout and a Pod that is deleted by hand. Returns their range, for the console's URL."""

    def settle(replicas, image):
        def settled():
            pods = run_pods(kubectl)
            images = [pod["spec"]["containers"][0]["image"] for pod in pods]
            return [pod["metadata"]["name"] for pod in pods] if images == [image] * replicas else None

        return wait_for(settled, f"{replicas} Pods of {image}", 120)

    pod = {"nodeName": "node", "containers": [{"name": "web", "image": "web:1"}]}
    template = {"metadata": {"labels": {"app": "web"}}, "spec": pod}
    spec = {"replicas": 1, "selector": {"matchLabels": {"app": "web"}}, "template": template}
    workload = {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "web"}, "spec": spec}
    kubectl("apply", "-f", "-", given=json.dumps(workload))
    settle(1, "web:1")
    since = client.range("a").revision
    kubectl("scale", f"{kind}/web", "--replicas=4")
    settle(4, "web:1")
    kubectl("set", "image", f"{kind}/web", "web=web:2")
    kubectl("delete", "pod", settle(4, "web:2")[1], "--wait=false")
    settle(4, "web:2")
    until = client.range("a").revision
    kubectl("delete", f"{kind}/web")
    return f"since={since}&at={until}"


@pytest.mark.timeout(600)
def test_a_scale_a_rollout_and_a_deleted_pod_are_three_rows(tmp_path):
    with Cluster.launch(
        nodes=1, name="kube", data_dir=str(tmp_path / "data"), listen="127.0.0.1:0"
    ) as cluster:
        address = cluster.endpoints[0].removeprefix("http://")
        with (
            Client(address, timeout=60.0) as client,
            api_server(tmp_path / "kubernetes", address) as kubectl,
            controller_manager(tmp_path / "kubernetes"),
        ):
            kubectl("create", "-f", "-", given=json.dumps(NODE))
            kubectl("create", "service", "clusterip", "web", "--tcp=80")
            ranges = {kind: incident(kubectl, client, kind) for kind in ("Deployment", "StatefulSet")}
        with launched(find_browser()) as browser:
            for kind, revisions in ranges.items():
                page = browser.open(f"http://{address}/#/time?{revisions}")
                page.wait_for_text("oldest first", seconds=60)
                rows = rows_of(page)
                assert [row.split()[1] for row in rows] == [kind, kind, "Pod"], rows
                assert "3 Pod creations" in rows[0]
                assert "4 Pod deletions" in rows[1]
                assert "1 Pod creation" in rows[2]
