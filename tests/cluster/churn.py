"""A Ray cluster of five hosts that keeps changing, and the load that must not notice.

Host 1 is the head, with the supervisor and the clients; members run on the workers, as in `kuberay.yaml`.
`python -m tests.cluster.churn` is the load."""

from __future__ import annotations

import itertools
import json
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from etcray import Client, Cluster
from etcray.support.clean_output import ray_messages_on_stderr
from tests.cluster.host_programs import NAME, Observer
from tests.cluster.hosts import Hosts
from tests.waiting import until_next_tick

PROGRAMS = ("python", "-m", "tests.cluster.host_programs")
WORKERS = (2, 3, 4, 5)
WAIT_SECONDS = 180.0
WRITERS = 6
COMPACT_EVERY = 40
"""Puts of the first writer. Compacted revisions are only in the history."""

Status = dict[str, Any]


def voters(status: Status) -> list[Status]:
    return [member for member in status["members"] if not member["learner"]]


def leader(status: Status) -> Status:
    """Empty if there is none."""
    return next((member for member in status["members"] if member["id"] == status["leader"]), {})


class Churn:
    """The hosts and the cluster on them. `--leader-on` can name a host by its label, `host=4`."""

    def __init__(self, hosts: Hosts, workers: tuple[int, ...], *options: str) -> None:
        self.hosts = hosts
        self.live = {1}
        self._began = time.monotonic()
        self.ray = hosts.start_ray(1)
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._join, workers))
        where = ("--address", self.ray, "--name", NAME, "--data-dir", str(hosts.directory / "data"))
        hosts.run(1, "etcray", "up", *where, "--members-on", "disk", *options, "--detach")
        self._load = self.start(1, "python", "-m", "tests.cluster.churn")
        self._is_finished = False
        self._observer = Observer(self.start(1, *PROGRAMS, "tell"))
        assert self.host_of(self.status()["supervisor"]) == 1, "it runs where `up` ran"
        assert self._load.stdout.readline() == "begun\n", self._load.communicate()[1]

    def start(self, number: int, *command: str) -> subprocess.Popen[str]:
        self.hosts.running.append(self.hosts.start(number, *command))
        return self.hosts.running[-1]

    def etcray(self, *arguments: str) -> None:
        self.hosts.run(1, "etcray", *arguments, "--name", NAME)

    def note(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S')} {time.monotonic() - self._began:4.0f} s  {text}", flush=True)

    # --- what happens to hosts ----------------------------------------------------------------

    def _join(self, number: int) -> None:
        options = ('--resources={"disk": 1}', f"--labels=host={number}")
        self.hosts.start_ray(number, options=options, block=True)
        self.live.add(number)

    def boot(self, number: int) -> None:
        """With its disk, a new address and a new hostname."""
        self.hosts.restart(number)
        self._join(number)
        self.note(f"host {number} has joined as {self.hosts.addresses[number]}")

    def kill(self, number: int) -> None:
        self.hosts.kill(number)
        self.live.discard(number)
        self.note(f"host {number} is killed")

    def drain(self, number: int) -> None:
        """As a cloud announces a preemption."""
        why = ("--reason", "DRAIN_NODE_REASON_PREEMPTION", "--reason-message", "needed elsewhere")
        address = self.hosts.addresses[number]
        (node,) = {one["ray_node"] for one in self.status()["gateways"] if one["node"] == address}
        at = ("--address", self.ray, "--node-id", node, "--deadline-remaining-seconds", "600")
        self.hosts.run(1, "ray", "drain-node", *at, *why)
        self.note(f"host {number} is drained")

    def clone(self, member: Status, target: int) -> None:
        """Copy a running member's directory to another host. Files that vanish meanwhile are left out."""
        source, copy = (self.hosts.disk(n) / "data" / NAME for n in (self.host_of(member), target))
        copy.mkdir(parents=True, exist_ok=True)
        subprocess.run(["cp", "-a", source / member["name"], copy], check=False, capture_output=True)
        assert (copy / member["name"] / "identity.json").exists()
        then = max(one["revision"] for one in self.status()["members"]) + 100
        self.until(
            lambda now: all(one["revision"] > then for one in voters(now)), "writes that the clone lacks"
        )

    # --- what the cluster makes of it ---------------------------------------------------------

    def status(self) -> Status:
        return self._observer.status()

    def host_of(self, actor: Status) -> int:
        """0 if no host has that address any more."""
        return next((n for n, address in self.hosts.addresses.items() if address == actor.get("node")), 0)

    def voter_hosts(self, status: Status) -> list[int]:
        return sorted(self.host_of(voter) for voter in voters(status) if voter["phase"] == "serving")

    def until(self, is_true: Callable[[Status], object], what: str) -> Status:
        deadline = time.monotonic() + WAIT_SECONDS
        while not is_true(status := self.status()):
            assert self._is_finished or self._load.poll() is None, self._load.communicate()[1]
            assert time.monotonic() < deadline, f"waited for {what}: {json.dumps(status, indent=1)}"
            time.sleep(0.25)
        self.note(what)
        return status

    def settle(self, count: int = 3) -> Status:
        """Wait until so many voters are spread evenly over the live workers, the history has two copies,
        and all else serves."""

        def is_settled(status: Status) -> bool:
            histories = [status["history"], *status["history_standbys"]]
            actors = [*status["members"], *status["gateways"], *histories]
            load = Counter(self.voter_hosts(status))
            counts = [load[number] for number in self.live - {1}]
            return (
                status["ready"]
                and not status["membership"]
                and all(one["phase"] == "serving" and self.host_of(one) in self.live for one in actors)
                and set(status["endpoints"]) == {f"{self.hosts.addresses[n]}:2379" for n in self.live}
                and len({one["node"] for one in histories if one["is_usable"] and not one["gaps"]}) >= 2
                and sum(counts) == len(voters(status)) == count
                and max(counts) - min(counts) <= 1
            )

        return self.until(is_settled, f"{count} voters, spread over hosts {sorted(self.live - {1})}")

    def finish(self) -> Status:
        """Stop the load, which then checks the keys and the history."""
        out, err = self._load.communicate("enough\n", timeout=WAIT_SECONDS)
        assert self._load.returncode == 0, err
        self._is_finished = True
        self.note(out.strip())
        return json.loads(out.splitlines()[-1])


class Load:
    """Writers that never retry: any error of a client ends the program."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.stopping = threading.Event()
        self.written: dict[int, tuple[str, str]] = {}
        """Acknowledged puts, by revision."""
        self.longest = 0.0

    def write(self, writer: int) -> None:
        key = f"/churn/{writer}"
        with self._cluster.client(timeout=30.0) as client:
            for number in itertools.count(1):
                began = time.monotonic()
                revision = client.put(key, str(number)).revision
                pair = client.get(key)
                self.longest = max(self.longest, time.monotonic() - began)
                assert (pair.text, pair.version) == (str(number), number), f"{pair} after put {number}"
                assert self.written.setdefault(revision, (key, str(number))) == (key, str(number))
                if writer == 0 and number % COMPACT_EVERY == 0:
                    client.compact(revision)
                if self.stopping.wait(until_next_tick(0.2)):
                    return

    def check(self, client: Client) -> None:
        for key, value in dict(self.written[revision] for revision in sorted(self.written)).items():
            assert client.get(key).text == value
        query = "SELECT mod_revision, key_text, value_text FROM history WHERE key_text LIKE '/churn/%'"
        rows = client.sql(query, rows_max=len(self.written) + 1).fetchall()
        assert sorted(rows) == [(revision, *put) for revision, put in sorted(self.written.items())]
        assert client.sql("SELECT * FROM gaps").fetchall() == []


def main() -> None:
    with Cluster.connect(NAME) as cluster, ThreadPoolExecutor(WRITERS) as pool:
        load = Load(cluster)
        threading.Thread(target=lambda: (sys.stdin.readline(), load.stopping.set()), daemon=True).start()
        writers = [pool.submit(load.write, writer) for writer in range(WRITERS)]
        for writer in writers:
            writer.add_done_callback(lambda _: load.stopping.set())
        print("begun", flush=True)
        for writer in writers:
            writer.result()
        with cluster.client(timeout=60.0) as client:
            load.check(client)
    print(json.dumps({"count": len(load.written), "longest": round(load.longest, 2)}))


if __name__ == "__main__":
    with ray_messages_on_stderr():
        main()
