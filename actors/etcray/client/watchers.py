"""Counts watchers with `GET /watchers` at every gateway."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable
from typing import Final

import msgspec

from etcray.client.core.http2 import Metadata
from etcray.client.core.plain_http import Exchange
from etcray.client.core.tls import Tls
from etcray.client.errors import EtcrayError, UnavailableError
from etcray.client.sql import answer_of

SECONDS_MAX: Final = 2.0
"""The timeout for one gateway."""


class _Answer(msgspec.Struct):
    gateway: int
    prefixes: list[tuple[str | None, int]]


class WatchersCall:
    """One request to each of these endpoints."""

    def __init__(self, endpoints: Iterable[str], depth: int) -> None:
        self._endpoints = tuple(endpoints)
        self._path = f"/watchers?depth={depth}"

    def run(self, tls: Tls, token: Metadata = ()) -> dict[str | None, int]:
        """The counts by prefix. Skips gateways that do not respond; raises UnavailableError if none does."""
        answers: dict[int, _Answer] = {}
        failure: EtcrayError | None = None
        for endpoint in self._endpoints:
            try:
                _, data = answer_of(Exchange(endpoint, tls, SECONDS_MAX), "GET", self._path, token)
                answer = msgspec.json.decode(data, type=_Answer)
                answers[answer.gateway] = answer
            except UnavailableError as error:
                failure = error
        if failure is not None and not answers:
            raise failure
        total: Counter[str | None] = Counter()
        for answer in answers.values():
            total.update(dict(answer.prefixes))
        return dict(total)

    async def run_in_thread(self, tls: Tls, token: Metadata = ()) -> dict[str | None, int]:
        """Run like `run`, but in a thread, for asyncio."""
        return await asyncio.to_thread(self.run, tls, token)
