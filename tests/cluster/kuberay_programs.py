"""What `test_kuberay` runs in its pods: `python -m tests.cluster.kuberay_programs NAME ARGUMENT...`."""

from __future__ import annotations

import json
import random
import select
import sys
import time
from contextlib import suppress
from http.client import HTTPConnection
from pathlib import Path

from etcray import Client
from etcray.client.errors import EtcrayError
from etcray.errors import ClusterError
from etcray.support.clean_output import ray_messages_on_stderr

WAIT_SECONDS = 180.0


def tell() -> None:
    """The status for each line of input, once the head has started the cluster."""
    import ray

    from etcray import Cluster
    from etcray.protocol.status import as_json

    ray.init("auto", log_to_driver=False)
    deadline, cluster = time.monotonic() + WAIT_SECONDS, None
    while cluster is None:
        assert time.monotonic() < deadline, "the cluster was not started"
        time.sleep(0.5)
        with suppress(ClusterError):
            cluster = Cluster.connect()
    for _ in sys.stdin:
        time.sleep(0.2)
        print(json.dumps(as_json(cluster.status())), flush=True)


def probe(*addresses: str) -> None:
    """Wait until the readiness probe passes everywhere."""
    deadline = time.monotonic() + WAIT_SECONDS
    for address in addresses:
        while True:
            connection = HTTPConnection(address, 2379, timeout=WAIT_SECONDS)
            connection.request("GET", "/readyz")
            if connection.getresponse().status == 200:
                break
            assert time.monotonic() < deadline, f"{address} is not ready"
            time.sleep(0.5)


def write(service: str) -> None:
    """Put one key after the other, each until it is acknowledged. As through a Service, every connection goes
    to one of the endpoints in that file. Each line of input gets the count and the longest pause so far."""
    count, longest, last = 0, 0.0, time.monotonic()

    def report() -> None:
        if select.select([sys.stdin], [], [], 0.1)[0]:
            if not sys.stdin.readline():
                sys.exit()
            print(json.dumps({"count": count, "longest": round(longest, 1)}), flush=True)

    while True:
        endpoint = random.choice(Path(service).read_text().split(","))
        with suppress(EtcrayError), Client(endpoint, timeout=2.0) as client:
            while True:
                client.put(f"/keys/{count}", str(count))
                count, longest, last = count + 1, max(longest, time.monotonic() - last), time.monotonic()
                report()
        report()


def check(address: str, count: str) -> None:
    """Every acknowledged key is in the store and in the history."""
    wanted = {f"/keys/{number}" for number in range(int(count))}
    with Client(address, timeout=WAIT_SECONDS) as client:
        assert {pair.key.decode() for pair in client.get_prefix("/keys/")} >= wanted
        assert {key for (key,) in client.sql("SELECT key_text FROM history")} >= wanted


if __name__ == "__main__":
    with ray_messages_on_stderr():
        {"tell": tell, "probe": probe, "write": write, "check": check}[sys.argv[1]](*sys.argv[2:])
