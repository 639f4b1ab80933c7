"""The process that `standby` starts. It imports the client only when it first has to renew a lease.

It renews a lease whose owner's renewal is overdue, unless the owner is stopped, and ends with the owner.
"""

from __future__ import annotations

import os
import pickle
import sys
import threading
import time
from contextlib import suppress
from functools import lru_cache
from typing import IO, Any, Final

ROUND_SECONDS: Final = 0.25
OVERDUE_SHARE: Final = 0.6
"""A lease is renewed here when less than this share of its TTL is left. The owner renews at two thirds."""
CLIENTS_MAX: Final = 64

Report = list[tuple[bytes, int, int, float]]
"""A report has, for each lease: how to connect, its id, its TTL, and its deadline on the machine's monotonic
clock."""


@lru_cache(CLIENTS_MAX)
def _connect(access: bytes) -> Any:
    from etcray.client import Client

    endpoints, timeout, tls_options, identity = pickle.loads(access)
    client = Client(endpoints, timeout, *tls_options)
    client.__setstate__((identity, None))
    return client


def _read(pipe: IO[bytes], newest: list[Report]) -> None:
    try:
        while True:
            newest[0] = pickle.load(pipe)
    finally:
        os._exit(0)


def _is_stopped(process_id: int) -> bool:
    import psutil

    with suppress(psutil.Error):
        return psutil.Process(process_id).status() == psutil.STATUS_STOPPED
    return False


def _serve(parent: int) -> None:
    newest: list[Report] = [[]]
    threading.Thread(target=_read, args=(sys.stdin.buffer, newest), daemon=True).start()
    renewed: dict[int, float] = {}
    while os.getppid() == parent:  # the pipe stays open while a forked child of the parent lives
        report = newest[0]
        renewed = {number: max(deadline, renewed.get(number, 0.0)) for _, number, _, deadline in report}
        for access, number, ttl, _ in report:
            now = time.monotonic()
            if renewed[number] - now < ttl * OVERDUE_SHARE and not _is_stopped(parent):
                from etcray.client import EtcrayError
                from etcray.client.core import calls

                with suppress(EtcrayError):  # tried again in the next round
                    _connect(access)._call(calls.keep_alive(number))
                    renewed[number] = now + ttl
        time.sleep(ROUND_SECONDS)
    os._exit(0)


if __name__ == "__main__":
    sys.path[:] = sys.argv[2:]
    _serve(int(sys.argv[1]))
