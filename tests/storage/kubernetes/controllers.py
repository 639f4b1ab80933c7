"""A real kube-controller-manager, and a stand-in for the kubelet of one node."""

from __future__ import annotations

import json
import subprocess
from contextlib import contextmanager

CONTROLLERS = "deployment,replicaset,statefulset,endpoint,endpointslice,serviceaccount,garbagecollector"
NODE = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node"}}


@contextmanager
def controller_manager(directory):
    """`directory` is that of a running `api_server`."""
    command = [
        "kube-controller-manager",
        "--kubeconfig=kubeconfig",
        f"--controllers={CONTROLLERS}",
        "--secure-port=0",
        "--leader-elect=false",
    ]
    with (
        (directory / "controllers.log").open("wb") as output,
        subprocess.Popen(command, cwd=directory, stderr=output) as process,
    ):
        try:
            yield
        finally:
            process.kill()


def run_pods(kubectl):
    """Make new Pods ready, and remove ending ones. Returns the Pods if there was nothing to do, else none."""
    pods, is_settled = json.loads(kubectl("get", "pods", "-o", "json"))["items"], True
    for pod in pods:
        name = pod["metadata"]["name"]
        if "deletionTimestamp" in pod["metadata"]:
            kubectl("delete", "pod", name, "--force", "--wait=false")
            is_settled = False
        elif pod["status"]["phase"] != "Running":
            address = "10.244.{}.{}".format(*divmod(int(pod["metadata"]["resourceVersion"]), 256))
            status = {
                "phase": "Running",
                "podIP": address,
                "conditions": [{"type": "Ready", "status": "True"}],
            }
            patch = json.dumps({"status": status})
            kubectl("patch", "pod", name, "--subresource=status", "--field-manager=kubelet", "-p", patch)
            is_settled = False
    return pods if is_settled else []
