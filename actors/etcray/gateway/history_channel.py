"""A gateway's calls to one copy of the history, over the cluster's transport."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

import msgspec

from etcray.gateway.api.sql import HistoryUnreachableError
from etcray.protocol.methods import Kind
from etcray.transport.history_calls import decode_result_start
from etcray.transport.large_replies import Assembly
from etcray.transport.link import NEVER_REACHED, MemberUnreachableError

PROBE_SECONDS: Final = 2.0
"""A copy that is no longer in use must answer within this time, or its running calls are abandoned. A
copy is probed this often while a call runs or has failed, because only sending reveals a dropped connection.
"""
PROBES_MAX: Final = 8
"""The most unanswered probes of one copy. They count towards the link's limit on calls."""
SILENT_PROBES: Final = 4
"""A copy is silent if it has answered nothing when this many probes were due. Its calls then fail, until it
answers a probe. Counting probes instead of seconds leaves out a pause of the gateway."""


class HistoryLink(Protocol):
    """The part of `link.AsyncLink` that the channel uses."""

    @property
    def problem(self) -> str: ...

    def call(self, kind: Kind, request: bytes) -> Awaitable[bytes]: ...

    def close(self) -> None: ...


class LinkedHistory:
    """The `sql.HistoryChannel` to one process of the history. Create it on the event loop."""

    def __init__(self, connect: Callable[[], Coroutine[Any, Any, HistoryLink]]) -> None:
        """`connect` may raise MemberUnreachableError; the next call then tries it again."""
        self._connect = connect
        self._link = self._start_connecting()  # now, because Ray's head may be down when a query arrives
        self._calls: set[asyncio.Future[bytes]] = set()
        self._is_dead = False
        self._retiring: asyncio.Task[None] | None = None
        self._probes: set[asyncio.Future[None]] = set()
        self._probe_timer: asyncio.TimerHandle | None = None
        self._is_awaited = False
        """A call was made since the last answer."""
        self._silent_probes = 0
        self.problem = ""
        """Why the last call failed; empty once the copy has answered again."""

    async def query(self, request: bytes) -> bytes:
        return await self._run(partial(self._fetch_result, request))

    async def cancel(self, query_id: str) -> None:
        await self._run(partial(self._call, Kind.CANCEL_QUERY, query_id.encode()))

    async def note_requests(self, note: bytes) -> None:
        await self._run(partial(self._call, Kind.NOTE_REQUESTS, note))

    async def status(self) -> bytes:
        return await self._run(partial(self._call, Kind.STATUS, b""))

    async def space(self) -> bytes:
        return await self._run(partial(self._call, Kind.HISTORY_SPACE, b""))

    def retire(self) -> None:
        """Close the link once running calls have ended, or fail them if this copy stops answering. Ray would
        fail calls to a lost machine only after it has declared the node dead."""
        self._retiring = asyncio.get_running_loop().create_task(self._drain())

    def close(self) -> None:
        """Running and later calls fail."""
        self._is_dead = True
        for call in self._calls:
            call.cancel()
        for probe in self._probes:
            probe.cancel()
        if not self._link.cancel() and not self._link.cancelled() and self._link.exception() is None:
            self._link.result().close()

    async def _drain(self) -> None:
        with suppress(TimeoutError, HistoryUnreachableError):
            while self._calls:
                await asyncio.wait_for(self.status(), PROBE_SECONDS)
                await asyncio.sleep(PROBE_SECONDS)
        self.close()

    def _start_connecting(self) -> asyncio.Task[HistoryLink]:
        task = asyncio.get_running_loop().create_task(self._connect())
        task.add_done_callback(lambda done: done.cancelled() or done.exception())  # it may have no waiter
        return task

    async def _call(self, kind: Kind, request: bytes) -> bytes:
        if self._link.done() and self._link.exception() is not None:
            self._link = self._start_connecting()
        link = None
        try:
            link = await asyncio.shield(self._link)
            reply = await link.call(kind, request)
        except MemberUnreachableError as error:
            self.problem = str(error).strip().partition("\n")[0] or "it does not answer"
            if link is not None and link.problem:
                self.problem = f"cannot reach the history at {link.problem}"
                if self.problem.endswith(NEVER_REACHED):
                    self.problem += "; if a firewall is in between, open the ports of --transport-ports"
            raise HistoryUnreachableError(self.problem) from error
        self.problem, self._is_awaited, self._silent_probes = "", False, 0
        return reply

    async def _fetch_result(self, request: bytes) -> bytes:
        assembly = Assembly()
        whole = assembly.add(decode_result_start(await self._call(Kind.QUERY, request)))
        while whole is None:
            whole = assembly.add(await self._call(Kind.PIECE, msgspec.msgpack.encode(assembly.next_piece)))
        return whole

    async def _run(self, start: Callable[[], Awaitable[bytes]]) -> bytes:
        """Run a call so that `close` and the copy's silence can fail it."""
        if self._is_dead or self._silent_probes >= SILENT_PROBES:
            raise HistoryUnreachableError(self.problem or "it does not answer")
        self._is_awaited = True
        call = asyncio.ensure_future(start())
        self._calls.add(call)
        self._probe_later()
        try:
            await asyncio.wait([call])
        finally:
            self._calls.discard(call)
            call.cancel()
        if call.cancelled():
            raise HistoryUnreachableError(self.problem or "it does not answer")
        return call.result()

    def _probe_later(self) -> None:
        if self._probe_timer is None:
            self._probe_timer = asyncio.get_running_loop().call_later(PROBE_SECONDS, self._send_probe)

    def _send_probe(self) -> None:
        async def send() -> None:
            with suppress(HistoryUnreachableError):
                await self._call(Kind.STATUS, b"")

        self._probe_timer = None
        if (self._calls or self._is_awaited or self.problem) and not self._is_dead:
            self._silent_probes += 1
            if self._silent_probes >= SILENT_PROBES:
                self.problem = self.problem or f"no answer for {(SILENT_PROBES - 1) * PROBE_SECONDS:g} s"
                for call in self._calls:
                    call.cancel()
            self._probe_later()
            if len(self._probes) < PROBES_MAX:
                probe = asyncio.ensure_future(send())
                self._probes.add(probe)
                probe.add_done_callback(self._probes.discard)
