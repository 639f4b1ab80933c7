"""The measurements of `data_size` and `overload`. They are the same for etcd and etcray.

Values are random bytes, different for every key. `python -m` of this module is the process of a `Writer`.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, Self

from etcray.client import Client, EtcrayError, Put
from etcray_bench.systems.system import SystemFailedError

VALUE_BYTES: Final = 10_000
PREFIX: Final = "/data/"
TXN_KEYS: Final = 100
LOADERS: Final = 4
REQUEST_SECONDS: Final = 300.0
DEFRAGMENT_SECONDS: Final = 1_800.0
WRITER_PAUSE_SECONDS: Final = 0.005
LARGE_VALUE_BYTES: Final = 1_000_000
LARGE_PUT_CLIENTS: Final = 32


def key_of(number: int) -> str:
    return f"{PREFIX}{number:08}"


def connect(endpoints: Sequence[str]) -> Client:
    return Client(list(endpoints), timeout=REQUEST_SECONDS)


def percentile(seconds: Sequence[float], share: float) -> float:
    return sorted(seconds)[min(len(seconds) - 1, int(len(seconds) * share))]


def fill(endpoints: Sequence[str], keys: int) -> None:
    is_over = threading.Event()

    def write(part: int) -> None:
        with connect(endpoints) as client:
            for first in range(part * TXN_KEYS, keys, LOADERS * TXN_KEYS):
                if is_over.is_set():
                    return
                numbers = range(first, min(keys, first + TXN_KEYS))
                puts = [Put(key_of(number), os.urandom(VALUE_BYTES)) for number in numbers]
                try:
                    client.txn().then(*puts).commit()
                except EtcrayError:  # a server timed out; writing these keys twice does no harm
                    client.txn().then(*puts).commit()

    with ThreadPoolExecutor(LOADERS) as pool:
        try:
            list(pool.map(write, range(LOADERS)))
        finally:
            is_over.set()  # after Ctrl-C or a failure, the pool must not wait for the rest


def time_gets(endpoints: Sequence[str], numbers: Sequence[int]) -> list[float]:
    """Seconds of each linearizable get, one after the other."""
    seconds = []
    with connect(endpoints) as client:
        client.get("connect")
        for number in numbers:
            begun = time.perf_counter()
            found = client.get(key_of(number))
            seconds.append(time.perf_counter() - begun)
            if found is None or len(found.value) != VALUE_BYTES:
                raise SystemFailedError(f"{key_of(number)} is not as it was written")
    return seconds


def time_lists(endpoints: Sequence[str], keys: int, *, clients: int = 1, keys_only: bool = False) -> float:
    """Seconds until `clients` concurrent clients have each read the first `keys` keys in one request."""

    def read(number: int) -> None:
        with connect([endpoints[number % len(endpoints)]]) as client:
            found = client.range(key_of(0), key_of(keys), keys_only=keys_only)
        size = 0 if keys_only else VALUE_BYTES
        if len(found) != keys or len(found.kvs[-1].value) != size:
            raise SystemFailedError(f"a list returned {len(found)} of {keys} keys, or wrong values")

    begun = time.perf_counter()
    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(read, range(clients)))
    return time.perf_counter() - begun


def delete_all(endpoints: Sequence[str]) -> None:
    with connect(endpoints) as client:
        client.delete(PREFIX, prefix=True)


def compact_all(endpoints: Sequence[str]) -> None:
    with connect(endpoints) as client:
        client.compact(client.status().revision, physical=True)


def defragment(endpoint: str) -> None:
    """Defragment every member behind this endpoint."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.open(f"http://{endpoint}/v3/maintenance/defragment", b"{}", timeout=DEFRAGMENT_SECONDS).close()


def large_puts_per_second(endpoints: Sequence[str], seconds: float) -> float:
    """Only acknowledged puts count."""
    begun = time.perf_counter()

    def write(number: int) -> int:
        count, value = 0, os.urandom(LARGE_VALUE_BYTES)
        with connect([endpoints[number % len(endpoints)]]) as client:
            while time.perf_counter() - begun < seconds:
                # Rotated, which costs less than new random bytes and is as incompressible.
                value = value[4099:] + value[:4099]
                try:
                    client.put(f"/large/{number}", value)
                except EtcrayError:
                    continue
                count += 1
        return count

    with ThreadPoolExecutor(LARGE_PUT_CLIENTS) as pool:
        count = sum(pool.map(write, range(LARGE_PUT_CLIENTS)))
    return count / (time.perf_counter() - begun)


class Writer:
    """Sends small puts one after the other during the `with` block. Afterwards `waits` has each put's latency
    in seconds, retries included, and `starts` its wall-clock start time. It runs in a separate process, so
    that it does not wait for this process's GIL."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._command = [sys.executable, "-m", __name__, *endpoints]
        self.starts: list[float] = []
        self.waits: list[float] = []

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._process.stdout is not None
        self._process.stdout.readline()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            self._process.kill()
        output, _errors = self._process.communicate()
        if kind is not None:
            return
        if self._process.returncode:
            raise SystemFailedError("the writer beside a measurement failed")
        self.starts, self.waits = json.loads(output)


def _write_until_end_of_input(endpoints: Sequence[str]) -> None:
    starts: list[float] = []
    waits: list[float] = []
    with connect(endpoints) as client:
        client.put("/beat", "0")
        print(flush=True)
        while not waits or not select.select([sys.stdin], [], [], WRITER_PAUSE_SECONDS)[0]:
            begun = time.perf_counter()
            starts.append(time.time())
            _put_until_acknowledged(client, begun + REQUEST_SECONDS)
            waits.append(time.perf_counter() - begun)
    print(json.dumps([starts, waits]))


def _put_until_acknowledged(client: Client, deadline: float) -> None:
    while True:
        try:
            client.put("/beat", "1")
        except EtcrayError:
            if time.perf_counter() > deadline:
                raise
            time.sleep(WRITER_PAUSE_SECONDS)
        else:
            return


if __name__ == "__main__":
    _write_until_end_of_input(sys.argv[1:])
