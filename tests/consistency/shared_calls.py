"""Concurrent `set` and `get` calls of a dictionary, which share requests in etcray's own client.

Their callers see no revisions. The checkers get each call at the place that the events leave for it.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from bisect import bisect_left
from collections.abc import Sequence
from math import inf
from operator import attrgetter
from time import perf_counter
from typing import Final

import msgspec
from msgspec.structs import replace

from etcray.client import AsyncClient, EtcrayError
from tests.consistency.history import (
    Event,
    Operation,
    Outcome,
    Put,
    PutAnswer,
    Range,
    RangeAnswer,
    Txn,
    TxnAnswer,
    is_serializable,
)

PREFIX: Final = "s/"
KEYS: Final = 6
BURST_CALLS: Final = 6
BURST_SHARE: Final = 0.04
LEASE_SECONDS: Final = 10**8
GRANT_SECONDS_MAX: Final = 120


class Set(msgspec.Struct, frozen=True):
    key: bytes
    value: bytes


class Get(msgspec.Struct, frozen=True):
    """Its operation's answer is a `RangeAnswer`."""

    key: bytes


class SharedCalls:
    def __init__(self, endpoints: Sequence[str], seed: int, seconds: float) -> None:
        """A call is cancelled after `seconds`, or now and then at once. A request is resent sooner."""
        self._client = AsyncClient(endpoints, seconds / 3)
        self._random = random.Random(f"shared {seed}")
        self._seconds = seconds
        self._numbers = itertools.count()

    async def open(self) -> None:
        """The receipts never expire, because no operation would explain their deletion."""
        async with AsyncClient(self._client.endpoints, GRANT_SECONDS_MAX) as patient:
            self._client._objects.receipts.lease = (await patient.lease(LEASE_SECONDS)).id, inf

    async def close(self) -> None:
        await self._client.close()

    def is_next(self) -> bool:
        return self._random.random() < BURST_SHARE

    async def burst(self, client: int) -> list[Operation]:
        return await asyncio.gather(*(self._call(client) for _ in range(BURST_CALLS)))

    async def _call(self, client: int) -> Operation:
        entries, name = self._client.dict(PREFIX), str(self._random.randrange(KEYS))
        key, value = (PREFIX + name).encode(), f"s{next(self._numbers)}"
        request = self._random.choice([Set(key, f'"{value}"'.encode()), Get(key)])
        seconds = self._seconds if self._random.random() < 0.97 else self._random.uniform(0, 0.005)
        call, answer = perf_counter(), None
        try:
            async with asyncio.timeout(seconds):
                if isinstance(request, Set):
                    await entries.set(name, value)
                elif pair := await entries._pair(name):
                    found = pair.key, pair.value, pair.create_revision, pair.mod_revision, pair.version
                    answer = RangeAnswer((found,), 1)
                else:
                    answer = RangeAnswer((), 0)
        except (TimeoutError, EtcrayError):
            return Operation(client, call, perf_counter(), Outcome.UNKNOWN, request)
        return Operation(client, call, perf_counter(), Outcome.OK, request, 0, answer)


def as_requests(operations: Sequence[Operation], events: Sequence[Event]) -> list[Operation]:
    others = [one for one in operations if not isinstance(one.request, Set | Get)]
    others += _as_transactions([one for one in operations if isinstance(one.request, Set)], events)
    return others + _as_ranges([one for one in operations if isinstance(one.request, Get)], others)


def _as_transactions(sets: Sequence[Operation], events: Sequence[Event]) -> list[Operation]:
    """The writes of one revision become one transaction, in the time that all their calls have in common. A
    write that was applied twice leaves an event that no operation explains."""
    unseen, found = {one.request.value: one for one in sets}, []
    for revision, group in itertools.groupby(events, attrgetter("revision")):
        changes = list(group)
        receipts = [one for one in changes if one.key.startswith(b"/etcray/receipts/")]
        if not receipts:
            continue
        parts = [unseen.pop(one.value) for one in changes if one.value in unseen]
        puts = [Put(one.request.key, one.request.value) for one in parts]
        puts += [Put(one.key, one.value) for one in receipts]
        call = max([one.call for one in parts], default=changes[0].received)
        ends = [one.returned for one in parts if one.outcome is Outcome.OK]
        if ends and min(ends) < call:  # no moment explains this revision
            continue
        operation = Operation(
            parts[0].client if parts else -1, call, call, Outcome.UNKNOWN, Txn((), (*puts,))
        )
        if ends:
            answer = TxnAnswer(True, (PutAnswer(),) * len(puts))
            operation = replace(
                operation, returned=min(ends), outcome=Outcome.OK, revision=revision, answer=answer
            )
        elif not parts:  # all its callers were cancelled, and only the receipt was resent
            operation = replace(operation, call=min(one.call for one in sets))
        found.append(operation)
    lost = [one for one in unseen.values() if one.outcome is Outcome.OK]
    return found + [
        replace(one, request=Put(one.request.key, one.request.value), answer=PutAnswer()) for one in lost
    ]


def _as_ranges(gets: Sequence[Operation], others: Sequence[Operation]) -> list[Operation]:
    """A read gets the lowest revision that its pair and all earlier answers allow. If its answer is wrong
    there, it is wrong at every later one."""
    gets = [one for one in gets if one.outcome is Outcome.OK]
    answered = [one for one in others if one.outcome is Outcome.OK and not is_serializable(one.request)]
    shown = [(one.returned, one.revision) for one in answered]
    shown = sorted(shown + [(one.returned, _written_at(one)) for one in gets])
    highest = [1, *itertools.accumulate((revision for _, revision in shown), max)]
    return [
        replace(
            one,
            request=Range(one.request.key),
            revision=max(_written_at(one), highest[bisect_left(shown, (one.call,))]),
        )
        for one in gets
    ]


def _written_at(get: Operation) -> int:
    return get.answer.pairs[0][3] if get.answer.pairs else 1
