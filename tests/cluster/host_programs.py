"""What people run where a cluster named `jobs` is: `python -m tests.cluster.host_programs NAME`."""

from __future__ import annotations

import json
import select
import subprocess
import sys
import time
from typing import Any

from etcray import Client, Cluster
from etcray.protocol.status import as_json
from etcray.runtime import ray_runtime

NAME = "jobs"


class Observer:
    """Somebody who looks at the cluster again and again, by the program `tell`: `etcray status` joins its Ray
    each time."""

    def __init__(self, program: subprocess.Popen[str]) -> None:
        self._program = program

    def status(self) -> dict[str, Any]:
        """As `etcray status --json`."""
        assert self._program.stdin is not None
        assert self._program.stdout is not None
        self._program.stdin.write("\n")
        self._program.stdin.flush()
        line = self._program.stdout.readline()
        assert line, self._program.communicate()[1]
        told: dict[str, Any] = json.loads(line)
        return told

    def serving(self) -> set[str]:
        """The endpoints that the cluster names, if all of them serve."""
        told = self.status()
        are_all = told["ready"] and all(gateway["phase"] == "serving" for gateway in told["gateways"])
        return set(told["endpoints"]) if are_all else set()

    def end(self) -> None:
        self._program.kill()
        self._program.communicate()


def everywhere() -> None:
    """A driver whose tasks, one on each Ray node, write a key and read it again."""

    def use(host: str) -> tuple[str, str]:
        with Cluster.connect(NAME).client() as client:
            client.put(f"/from/{host}", "a task")
            pair = client.get(f"/from/{host}", serializable=True)
            assert pair is not None
            return client.endpoints[0], pair.text

    with Cluster.connect(NAME):
        nodes = {node["NodeManagerAddress"]: node["NodeID"] for node in ray_runtime.living_nodes()}
        tasks = [ray_runtime.run_on(node, use, host) for host, node in nodes.items()]
        print(json.dumps(dict(zip(nodes, ray_runtime.wait_for(tasks, 150.0), strict=True))))


def tell() -> None:
    """The cluster's status, for each line that comes."""
    with Cluster.connect(NAME) as cluster:
        for _ in sys.stdin:
            print(json.dumps(as_json(cluster.status())), flush=True)


def go_on(*endpoints: str) -> None:
    """Write and read until somebody says something; then tell how often, and how long the longest took. With
    endpoints: read only, as any client would that was configured with them."""
    if endpoints:
        client = Client(endpoints, timeout=30.0)
    else:
        with Cluster.connect(NAME) as cluster:
            client = cluster.client()
    count, longest = 0, 0.0
    print("begun", flush=True)
    while not select.select([sys.stdin], [], [], 0)[0]:
        began = time.monotonic()
        if not endpoints:
            client.put("/count", str(count))
        pair = client.get("/count")
        assert endpoints or (pair is not None and pair.text == str(count)), f"{pair}, not {count}"
        count, longest = count + 1, max(longest, time.monotonic() - began)
        time.sleep(0.01 if endpoints else 0)  # the hosts share this machine's processors
    print(json.dumps({"count": count, "longest": longest}))


if __name__ == "__main__":
    {"everywhere": everywhere, "tell": tell, "go_on": go_on}[sys.argv[1]](*sys.argv[2:])
