"""CPU time and memory of a cluster without clients, including the Ray instance that it starts.

    python -m etcray_bench.idle                       # the default: three members, a gateway, the history
    python -m etcray_bench.idle --nodes 1             # any options of `etcray up`
    python -m etcray_bench.idle --ray-only            # the same Ray with six empty actors, for comparison

Memory is the proportional set size, which divides shared pages among their processes, so it can be summed.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import time
from typing import Final

from etcray.runtime import ray_connection, ray_runtime
from etcray.support.processes import descendants
from etcray_bench import failures
from etcray_bench.etcd import free_ports
from etcray_bench.processes import cpu_seconds, proportional_bytes

START_SECONDS_MAX: Final = 180.0
SETTLE_SECONDS: Final = 20.0
MEASURE_SECONDS: Final = 30.0
DEFAULT_ACTORS: Final = 6
"""Three members, a gateway, the history and the supervisor."""
ETCRAY: Final = (sys.executable, "-m", "etcray.cli")


def process_tree(root: int) -> list[int]:
    """The process and all its descendants."""
    return [root, *descendants(root)]


def _wait_until_serving(up: subprocess.Popen[bytes], endpoint: str) -> None:
    deadline = time.monotonic() + START_SECONDS_MAX
    while subprocess.run([*ETCRAY, "get", "idle", "--endpoints", endpoint], capture_output=True).returncode:
        if up.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"the cluster did not start; exit code {up.returncode}")


def _measure(root: int) -> None:
    time.sleep(SETTLE_SECONDS)
    before = {one: cpu_seconds(one) for one in process_tree(root)}
    time.sleep(MEASURE_SECONDS)
    processes = process_tree(root)
    cores = sum(cpu_seconds(one) - before.get(one, 0.0) for one in processes) / MEASURE_SECONDS
    memory = sum(map(proportional_bytes, processes)) / 2**20
    print(f"{len(processes)} processes, {memory:,.0f} MiB, {cores:.0%} of one core")


def _measure_empty_actors() -> None:
    class Empty:
        def ready(self) -> None:
            pass

    session = ray_connection.start_own()
    try:
        actors = [ray_runtime.actor_on(ray_runtime.own_node(), Empty) for _ in range(DEFAULT_ACTORS)]
        if len(ray_runtime.wait_for([one.ready.remote() for one in actors], START_SECONDS_MAX)) < len(actors):
            sys.exit("the actors did not start")
        _measure(os.getpid())
    finally:
        ray_connection.leave(session)


def main() -> None:
    if sys.argv[1:] == ["--ray-only"]:
        _measure_empty_actors()
        return
    (port,) = free_ports(1)
    endpoint = f"127.0.0.1:{port}"
    with failures.Watch(), tempfile.TemporaryDirectory(prefix="etcray-idle-") as directory:
        options = ["--name", f"idle-{port}", "--listen", endpoint, "--data-dir", directory, *sys.argv[1:]]
        up = subprocess.Popen([*ETCRAY, "up", *options], stdout=subprocess.DEVNULL)
        try:
            _wait_until_serving(up, endpoint)
            _measure(up.pid)
        finally:
            up.send_signal(signal.SIGINT)
            up.wait()


if __name__ == "__main__":
    main()
