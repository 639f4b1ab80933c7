"""Logs how many clients a gateway refused, and why, from its counters; and the state of its TLS files."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from etcray.gateway.grpc.tally import Tally
from etcray.gateway.http.listener import Traffic
from etcray.gateway.tls.reload import ServerTls
from etcray.support.event_log import Note
from etcray_storage.errors import Code

REFUSALS_SECONDS: Final = 10.0
"""After a log line, further refusals are aggregated for this long."""

REFUSING: Final = (Code.RESOURCE_EXHAUSTED, Code.UNAVAILABLE)
"""The codes of overload, a full quota, a missing leader and timeouts. Other errors are the client's fault."""


class Refusals:
    """Remembers the counters as they were last logged."""

    def __init__(
        self,
        tallies: Mapping[str, Tally],
        traffic: Traffic,
        note: Note,
        clock: Callable[[], float] = time.monotonic,
        tls: ServerTls | None = None,
    ) -> None:
        self._tls = tls
        self._tallies = tallies
        self._traffic = traffic
        self._note = note
        self._clock = clock
        self._logged: Counter[tuple[str, str]] = Counter()
        self._not_before = 0.0

    def poll(self) -> None:
        """Log the refusals since the last line. Cheap enough to call often."""
        if self._tls is not None:
            self._tls.poll(self._note)
        now = self._clock()
        if now < self._not_before:
            return
        refused = self._count()
        for (method, reason), times in (refused - self._logged).items():
            peers = self._traffic.refused_peers.pop(reason, None)
            known = {"peer": ",".join(peers)} if peers else {}
            self._note("refused", method=method, reason=reason, **known, times=times)
            self._not_before = now + REFUSALS_SECONDS
        self._logged = refused

    def _count(self) -> Counter[tuple[str, str]]:
        refused = Counter(
            {
                (path.rpartition(".")[2], code.name): tally.failed[code]
                for path, tally in self._tallies.items()
                for code in REFUSING
                if tally.failed[code]
            }
        )
        for reason, times in Counter(self._traffic.refused).items():
            refused["connect", reason] = times
        return refused
