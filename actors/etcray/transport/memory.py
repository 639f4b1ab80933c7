"""Members in one process, called as functions: for tests and the simulation."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError

Handler = Callable[[int, bytes], bytes]
"""`Member.answer`, or a wrapper that loses and delays calls."""


@dataclass(frozen=True, slots=True)
class MemoryAddress:
    """See `calls.Callee`. A call runs on the thread that waits for it, so it cannot time out."""

    handler: Handler

    def is_local(self) -> bool:
        return True

    def silent_host(self) -> str:
        return ""

    def begin(self, kind: Kind, request: bytes) -> _MemoryCall:
        return _MemoryCall(self.handler, kind, request)

    def call_async(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        return asyncio.get_running_loop().run_in_executor(None, self.handler, kind, request)


@dataclass(slots=True)
class _MemoryCall:
    handler: Handler
    kind: Kind
    request: bytes
    has_run: bool = False

    def answer(self, seconds: float) -> bytes:
        if self.has_run:
            raise MemberUnreachableError("the call has failed")
        self.has_run = True
        return self.handler(self.kind, self.request)

    def abandon(self) -> None:
        """Nothing to clean up: `answer` has already returned or raised."""
