"""What people run where a cluster named `jobs` is: `python -m tests.cluster.host_programs NAME`."""

from __future__ import annotations

import json
import select
import subprocess
import sys
import time
from contextlib import suppress
from typing import Any

from etcray import Client, Cluster
from etcray.client.errors import NotAnsweredError, UnavailableError
from etcray.protocol.status import as_json
from etcray.runtime import ray_runtime
from etcray.support.clean_output import ray_messages_on_stderr
from tests.waiting import until_next_tick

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


def read_on(*endpoints: str) -> None:
    """Read, as any client would that was configured with these endpoints, until a line comes; then tell how
    often."""
    client = Client(endpoints, timeout=30.0)
    count = 0
    print("begun", flush=True)
    while not _has_line():
        client.get("/count")
        count += 1
        time.sleep(until_next_tick())
    print(count)


def write_on() -> None:
    """Write new keys and read each again. Tells their number at each of two lines, and ends at the second.

    Before the first line a call may time out, and is repeated: TCP doubles its pause after every loss, so a
    network that is interrupted again and again can outlast any timeout. After it no call may fail."""
    with Cluster.connect(NAME) as cluster:
        # Two, because after a timeout a client stays with another host's gateway.
        first, second = cluster.client(), cluster.client()
    count = 0
    print("begun", flush=True)
    for client, tolerated in ((first, (NotAnsweredError, UnavailableError)), (second, ())):
        is_written = True
        while not (is_written and _has_line()):
            is_written = False
            with suppress(*tolerated):
                client.put(f"/count/{count}", str(count))
                pair = client.get(f"/count/{count}")
                assert pair is not None, f"put {count} was acknowledged and is not there"
                assert pair.text == str(count)
                count, is_written = count + 1, True
            time.sleep(until_next_tick(0.05))
        sys.stdin.readline()
        print(count, flush=True)


def _has_line() -> bool:
    return bool(select.select([sys.stdin], [], [], 0)[0])


if __name__ == "__main__":
    programs = {program.__name__: program for program in (everywhere, tell, read_on, write_on)}
    with ray_messages_on_stderr():
        programs[sys.argv[1]](*sys.argv[2:])
