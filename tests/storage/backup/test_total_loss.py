"""All processes and disks are destroyed under load, and the same command brings the cluster back.

`ETCRAY_TEST_ROUNDS` sets the number of losses: by default one with a directory, and three with each object
store. With `-s` it prints the seconds of writes lost in each round.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import pytest

from etcray.client import Client, EtcrayError
from etcray.support.processes import descendants, wait_until_gone
from etcray_bench import failures
from etcray_bench.etcd import free_ports
from etcray_storage.backup.overview import overview_of
from tests.cluster.hosts import PROGRAMS, Hosts
from tests.storage.backup.locations import AnyLocation, only_on
from tests.suites import REPEAT
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster

LOST_SECONDS_MAX: Final = 10.0
WRITERS: Final = 4


def destroy(process: subprocess.Popen[bytes]) -> None:
    """Freeze the process and all below it, so that none reacts to the end of another; then kill them."""
    failures.expect("died")
    if process.poll() is None:
        tree = [process.pid, *descendants(process.pid)]
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for process_id in tree:
                with suppress(ProcessLookupError):
                    os.kill(process_id, number)
        process.wait()
        assert wait_until_gone(tree, 60.0) == []


@contextmanager
def started(command: list[str], log: Path, until: str) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        wait_for(lambda: until in log.read_text() or process.poll() is not None, log.read_text, 200)
        assert until in log.read_text(), log.read_text()
        yield process
    finally:
        destroy(process)


def backed_up_revision(endpoint: str) -> int:
    """As the status reports it."""
    with urllib.request.urlopen(f"http://{endpoint}/cluster/status", timeout=60) as answer:
        supervised = json.load(answer)["supervised"] or {}
    return (supervised.get("history") or {}).get("backup_revision", 0)


class Load:
    """Writers that record the revision and time of each acknowledged put, until the first error."""

    def __init__(self, endpoint: str, prefix: str) -> None:
        self.acknowledged: dict[bytes, tuple[int, float]] = {}
        self._threads = [
            threading.Thread(target=self._write, args=(endpoint, f"{prefix}{number}/"), daemon=True)
            for number in range(WRITERS)
        ]
        for thread in self._threads:
            thread.start()
        wait_for(lambda: self.acknowledged, "the first write")

    def _write(self, endpoint: str, prefix: str) -> None:
        with suppress(EtcrayError), Client(endpoint, timeout=5) as client:
            for number in range(10**9):
                key = f"{prefix}{number}".encode()
                self.acknowledged[key] = client.put(key, key).revision, time.monotonic()

    def wait_for_the_end(self) -> None:
        for thread in self._threads:
            thread.join()

    def seconds_lost(self, present: set[bytes]) -> float:
        """Asserts that only the newest writes are missing."""
        missing = [one for key, one in self.acknowledged.items() if key not in present]
        kept = [one for key, one in self.acknowledged.items() if key in present]
        if not missing:
            return 0.0
        assert max(kept, default=(0, 0))[0] < min(missing)[0]
        return max(at for _, at in missing) - min(at for _, at in missing)


@pytest.mark.timeout(1500)
def test_rounds_of_total_loss(location: AnyLocation, tmp_path: Path) -> None:
    """The last round ends with a clean stop instead, which loses nothing."""
    rounds = int(os.environ.get("ETCRAY_TEST_ROUNDS", 1 if location.kind == "directory" else 3))
    endpoint, data, log = f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "data", tmp_path / "log"
    command = [str(PROGRAMS / "etcray"), "up", "--name=lost", f"--data-dir={data}", f"--listen={endpoint}"]
    command += ["--nodes=1"]
    command += [f"--backup-dir={location.url}", "--backup-continuous", "--auto-restore"]
    load, kept, highest, reported, draw = None, set(), 0, 0, random.Random(1)
    for number in range(rounds + 2):
        with started(command, log, "is ready") as process:
            assert f"auto-restore: {'restored' if number else 'created'}" in log.read_text()
            with Client(endpoint, timeout=60) as client:
                pairs = client.get_prefix("/load/")
                assert all(pair.key == pair.value for pair in pairs)
                present = {pair.key for pair in pairs}
                assert kept <= present
                with client.lock(f"lock{number}") as lock:
                    assert lock.fencing_token > highest
            if load is not None:
                assert {key for key, one in load.acknowledged.items() if one[0] <= reported} <= present
                lost = load.seconds_lost(present)
                print(f"round {number}: {len(load.acknowledged)} writes, {lost:.1f} s lost", flush=True)
                assert lost <= LOST_SECONDS_MAX if number <= rounds else load.acknowledged.keys() <= present
            if number > rounds:
                return
            kept, load = present, Load(endpoint, f"/load/{number}/")
            if number < rounds:
                # A cluster is ready before its history, which makes the backups, has started.
                first = min(load.acknowledged.copy().values())[0]
                wait_for(lambda first=first: backed_up_revision(endpoint) >= first, "a backup", 120)
                time.sleep(draw.uniform(12, 16))  # longer than may be lost, and at any phase of a backup
                reported = backed_up_revision(endpoint)
                destroy(process)
            else:
                process.send_signal(signal.SIGINT)
                assert process.wait(120) == 0, log.read_text()
        load.wait_for_the_end()
        highest = max(load.acknowledged.values())[0]
        shutil.rmtree(data)


JOB: Final = """
import sys, threading, time
from pathlib import Path
from etcray import Cluster

data, url, calls, pause = sys.argv[1:]

def square(batch):
    (number,) = batch
    while number >= 10 and Path(pause).exists():
        time.sleep(0.1)
    with open(calls, "a") as file:
        print(number, file=file)
    return [number * number]

options = {"backup_dir": url, "backup_continuous": True, "auto_restore": True}
with Cluster.launch(1, name="job", data_dir=data, listen="127.0.0.1:0", **options) as cluster:
    def back_up_some():
        while not Path(calls).exists() or not (stored := dict(cluster.map_results("squares"))):
            time.sleep(0.5)
        cluster.backup(url)
        print("backed up: " + " ".join(map(str, stored)), flush=True)

    if Path(pause).exists():
        threading.Thread(target=back_up_some, daemon=True).start()
    print("sum", sum(cluster.map(square, range(20), name="squares", batch_size=1, max_tasks=1)), flush=True)
"""


@only_on("s3")
@pytest.mark.timeout(600)
def test_a_map_goes_on_in_a_new_ray_cluster(location: AnyLocation, tmp_path: Path) -> None:
    data, calls, pause, log = (tmp_path / name for name in ("data", "calls", "pause", "log"))
    (tmp_path / "job.py").write_text(JOB)
    command = [sys.executable, *map(str, (tmp_path / "job.py", data, location.url, calls, pause))]
    pause.touch()
    with started(command, log, "backed up:"):
        pass
    stored = log.read_text().partition("backed up:")[2].splitlines()[0].split()
    calls.unlink()
    shutil.rmtree(data)
    pause.unlink()
    with started(command, log, "sum 2470") as process:
        assert process.wait(120) == 0
    assert "auto-restore: restored" in log.read_text()
    assert stored
    assert set(stored).isdisjoint(calls.read_text().split())


@REPEAT
@pytest.mark.timeout(600)
def test_the_restore_runs_on_a_worker_if_the_head_has_no_member(tmp_path: Path) -> None:
    """As under KubeRay. The hosts share `tmp_path`. `test_passive_listener` does this on `direct`."""
    for action in ("created", "restored"):
        hosts = Hosts(2)
        try:
            for number in (1, 2):
                hosts.run(number, "ip", "route", "add", "default", "dev", "eth0")
            address = hosts.start_ray(1, 2)
            where = [f"--address={address}", f"--data-dir={hosts.directory}/data", "--nodes=1"]
            safe = [f"--backup-dir={tmp_path}", "--backup-continuous", "--auto-restore"]
            up = hosts.start(1, "etcray", "up", "--detach", f"--members-on={hosts.address(2)}", *where, *safe)
            said = "".join(up.communicate(timeout=200))
            assert (up.returncode, f"auto-restore: {action}" in said) == (0, True), said
            endpoints = f"--endpoints={hosts.address(1)}:2379,{hosts.address(2)}:2379"
            if action == "created":
                hosts.run(1, "etcray", "put", "key", "kept", endpoints)
                hosts.run(1, "etcray", "down")
            else:
                assert hosts.run(1, "etcray", "get", "key", endpoints).split() == ["key", "kept"]
                assert not list(hosts.disk(1).glob("data/*/member*"))
        finally:
            hosts.end()


@pytest.mark.long(part="hosts")
@pytest.mark.timeout(900)
def test_a_restore_waits_for_a_late_disk_only_if_it_may_be_newer(tmp_path: Path) -> None:
    hosts = Hosts(2)
    safe = (f"--data-dir={hosts.directory}/data", f"--backup-dir={tmp_path}", "--auto-restore", "--nodes=1")

    def up(address: str, *options: str) -> subprocess.Popen[str]:
        hosts.running.append(
            hosts.start(1, "etcray", "up", "--detach", f"--address={address}", *safe, *options)
        )
        return hosts.running[-1]

    def stop_and_lose_the_head() -> str:
        hosts.run(1, "etcray", "down")
        for number in (1, 2):
            hosts.restart(number)
        shutil.rmtree(hosts.disk(1) / "data")
        return hosts.start_ray(1)

    def value() -> list[str]:
        return hosts.run(1, "etcray", "get", "key", f"--endpoints={hosts.addresses[1]}:2379").split()

    try:
        assert "created" in "".join(
            up(hosts.start_ray(1, 2), f"--members-on={hosts.address(2)}").communicate()
        )
        wait_for(lambda: overview_of(str(tmp_path)).nodes, "a backup and the record of the nodes", 200)
        hosts.run(1, "etcray", "put", "key", "late", f"--endpoints={hosts.address(1)}:2379")

        waiting = up(stop_and_lose_the_head(), "--backup-continuous", "--members-on=CPU")
        assert any("newer than the backup: host2" in line for line in waiting.stderr)
        hosts.start_ray(2)
        assert "auto-restore: using the data" in "".join(waiting.communicate())
        assert value() == ["key", "late"]

        said = "".join(up(stop_and_lose_the_head()).communicate())
        assert ("auto-restore: restored" in said, "newer than the backup" in said) == (True, False), said
        assert value() == ["key", "late"]
    finally:
        hosts.end()
