"""A program that uses Ray for itself, and clusters of etcray before, after and beside it.

It runs as in a strict container, or on an old kernel: the system call by which a process's end is noticed
is refused."""

from __future__ import annotations

import ctypes
import errno
import logging
import os
import signal
import struct
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
import ray
from ray._private import ray_constants

from etcray import Cluster
from etcray.errors import ClusterNotFoundError, RayError
from etcray.runtime import ray_connection, ray_settings
from etcray_bench import failures

THREADS = 6
PIDFD_OPEN = 434
"""On every kind of processor."""


def refuse(system_call: int) -> None:
    """From here on, for this process and those that it starts (seccomp)."""
    load, equals, answer, allow, refusal = 0x20, 0x15, 0x06, 0x7FFF0000, 0x00050000 | errno.EPERM
    steps = [(load, 0, 0, 0), (equals, 0, 1, system_call), (answer, 0, 0, refusal), (answer, 0, 0, allow)]
    filter_ = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = ctypes.create_string_buffer(struct.pack("HxxxxxxP", len(steps), ctypes.addressof(filter_)))
    no_new_privileges, seccomp, by_filter = 38, 22, 2
    prctl = ctypes.CDLL(None).prctl
    assert prctl(no_new_privileges, 1, 0, 0, 0) == 0
    assert prctl(seccomp, by_filter, program, 0, 0) == 0


def use_ray() -> None:
    with ray_settings.without_helpers():  # only to save time
        ray.init(
            address="local",
            num_cpus=1,
            include_dashboard=False,
            log_to_driver=False,
            logging_level=logging.ERROR,
        )
    task: Any = ray.remote(lambda: "own")
    assert ray.get(task.remote()) == "own"


def state() -> dict[str, Any]:
    """What all of this process shares, as far as Ray has a hand in it."""
    constants = {name: getattr(ray_constants, name) for name in dir(ray_constants) if name.isupper()}
    core: Any = ray._raylet
    return {
        **os.environ,
        **constants,
        "authentication": core.get_authentication_mode(),
        "logging": logging.getLogger("ray").level,
        "SIGTERM": signal.getsignal(signal.SIGTERM),
        "switch interval": sys.getswitchinterval(),
        "connected": ray.is_initialized(),
    }


def in_threads(*works: Callable[[], None]) -> None:
    """All of them at once. Raises the first error."""
    errors: list[BaseException] = []

    def run(work: Callable[[], None]) -> None:
        try:
            work()
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=run, args=(work,)) for work in works]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for error in errors:
        raise error


def launch(directory: str) -> None:
    """Clusters in a Ray of their own, between two uses of Ray."""
    use_ray()
    ray.shutdown()
    before = state()

    enough, ray_connection.OBJECT_STORE_BYTES = ray_connection.OBJECT_STORE_BYTES, 1  # type: ignore[misc]
    with pytest.raises(RayError, match="object store"):
        Cluster.launch(data_dir=directory, listen="127.0.0.1:0")
    ray_connection.OBJECT_STORE_BYTES = enough  # type: ignore[misc]
    assert state() == before

    clusters: dict[str, Cluster] = {}

    def start(name: str) -> None:
        clusters[name] = Cluster.launch(
            nodes=1, name=name, data_dir=directory, listen="127.0.0.1:0", history=False
        )

    in_threads(lambda: start("left"), lambda: start("right"))
    assert {name: value for name, value in state().items() if name in os.environ} == dict(os.environ)
    polled = threading.Thread(target=poll, args=(clusters["left"],))
    polled.start()
    clusters["left"].stop()
    polled.join()

    def read() -> str:
        pair = Cluster.connect("right").client().get("key")
        assert pair is not None
        return pair.text

    clusters["right"].client().put("key", "value")
    (member,) = clusters["right"].status().members
    failures.kill(member.process_id)
    while clusters["right"].status().members[0].process_id in (0, member.process_id):
        time.sleep(0.1)
    task: Any = ray.remote(read)
    assert ray.get(task.remote()) == "value"
    clusters["right"].stop()
    assert state() == before
    use_ray()


def poll(cluster: Cluster) -> None:
    """Until it has stopped."""
    with suppress(ClusterNotFoundError):
        while True:
            cluster.status()


def connect(name: str) -> None:
    """To a cluster in somebody else's Ray, which asks for another token than this program has."""
    os.environ["RAY_AUTH_TOKEN"] = "the-program's-own-token-for-its-own-ray"
    before = state()
    all_here = threading.Barrier(THREADS)

    def look() -> None:
        with Cluster.connect(name) as cluster:
            assert cluster.status().ready
            all_here.wait(60)  # nobody waits for ever for one that failed
        with Cluster.connect(name) as cluster:
            assert cluster.status().ready

    in_threads(*[look] * THREADS)
    assert state() == before

    use_ray()
    with pytest.raises(RayError, match=r"ray\.shutdown\(\)"):
        Cluster.connect(name)
    ray.shutdown()

    cluster = Cluster.connect(name)
    ray.shutdown()
    with pytest.raises(ClusterNotFoundError):
        cluster.status()
    assert not ray.is_initialized()
    with Cluster.connect(name) as cluster:
        assert cluster.status().ready


if __name__ == "__main__":
    refuse(PIDFD_OPEN)
    {"launch": launch, "connect": connect}[sys.argv[1]](sys.argv[2])
    print("done")
