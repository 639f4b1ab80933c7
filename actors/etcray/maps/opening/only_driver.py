"""Lets one driver at a time run a job."""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

import msgspec

from etcray.client import Client, EtcrayError, ModRevision, Put
from etcray.client.core import calls, steps
from etcray.client.core.steps import Steps, Wait, when
from etcray.client.generated.object_base import run
from etcray.maps import records
from etcray.maps.notes import tell
from etcray.maps.records import Driver
from etcray.support.processes import process_lives, process_started

DRIVER_TTL: Final = 30
DRIVER_POLL_SECONDS: Final = 1.0


@contextmanager
def as_only_driver(client: Client, name: str) -> Iterator[None]:
    """Waits while another driver runs the job. This only saves work: the job's revision fences a driver
    that is wrongly taken for dead."""
    context, key = client._objects, records.prefix_of(name) + b"driver"
    me = Driver(socket.gethostname(), os.getpid(), process_started(os.getpid()), threading.get_ident())
    announced = None
    while True:
        pair = run(client, steps.get(context, key))
        other = records.decoded(pair, Driver)
        # An unfinished iterator of this very thread would never give way.
        if (
            pair
            and other
            and other != me
            and (other.host != me.host or process_lives(other.pid, other.started))
        ):
            if other != announced:
                tell(name, f"waiting for process {other.pid} on {other.host}, which runs it")
                announced = other
            run(client, _wait_for_change(key, pair.mod_revision))
            continue
        lease = run(client, records.with_space(partial(steps.kept_lease, context, DRIVER_TTL)))
        try:
            is_free = ModRevision(key) == (pair.mod_revision if pair else 0)
            put = Put(key, msgspec.json.encode(me), lease=lease)
            taking = partial(steps.commit, context, when(is_free).then(put))
            if run(client, records.with_space(taking))[0].succeeded:
                yield
                return
        finally:
            lease.is_abandoned = True
            with suppress(EtcrayError):  # one attempt; it expires otherwise
                client._call(calls.revoke_lease(lease.id))


def _wait_for_change(key: bytes, revision: int) -> Steps[None]:
    if not (yield Wait(key, None, revision, DRIVER_POLL_SECONDS)):
        yield steps.Pause(DRIVER_POLL_SECONDS / 10)  # a compacted revision ends the wait at once
