"""Members called through Ray: the address is an actor handle, and `member.actor` is the other end.

It needs no port but Ray's, and is as private as the Ray cluster: Ray's TLS and token settings apply.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

import ray
from ray.exceptions import GetTimeoutError, RayError

from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.limits import KIB, STREAM_CALLS_MAX

PIECE_BYTES: Final = 96 * KIB
"""A request is passed as arguments of this size. Ray sends an argument above 100 KiB through its object
store, which is slower, and which users' programs may have filled."""

ABANDONED_CALLS_MAX: Final = 4
"""Calls of one link that timed out and have not ended. At the limit the member is not called until one ends:
Ray would queue calls to a paused process without bound."""


class RayAddress:
    """One process of a member; see `calls.Callee`. Each link has a copy of its own."""

    def __init__(self, handle: Any, node: str) -> None:
        """`node`: the id of its Ray node."""
        self._handle = handle
        self._node = node
        self._unfinished: set[Future[bytes]] = set()
        """Abandoned calls, or all calls of an event loop. Single operations on a set are atomic."""

    def __reduce__(self) -> tuple[Any, ...]:
        return RayAddress, (self._handle, self._node)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, RayAddress) and bool(self._handle == other._handle)

    def __hash__(self) -> int:
        return hash(self._handle)

    def is_local(self) -> bool:
        return bool(self._node == ray.get_runtime_context().get_node_id())

    def begin(self, kind: Kind, request: bytes) -> _RayCall:
        return _RayCall(self, self._submit(kind, request, ABANDONED_CALLS_MAX))

    def call_async(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[bytes] = loop.create_future()

        def on_end(call: Future[bytes]) -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(_pass_on, call, answer)

        self.track(self._submit(kind, request, STREAM_CALLS_MAX)).add_done_callback(on_end)
        return answer

    def track(self, reference: Any) -> Future[bytes]:
        """Count a call towards the limit until it ends."""
        call: Future[bytes] = reference.future()
        self._unfinished.add(call)
        call.add_done_callback(self._unfinished.discard)
        return call

    def _submit(self, kind: Kind, request: bytes, unfinished_max: int) -> Any:
        if len(self._unfinished) >= unfinished_max:
            raise MemberUnreachableError("the member has not answered its last calls")
        if kind == Kind.MESSAGES:
            method = self._handle.exchange
        else:
            method = self._handle.probe if kind == Kind.STATUS else self._handle.call
        first = bytes([kind]) + request[:PIECE_BYTES]
        others = [request[at : at + PIECE_BYTES] for at in range(PIECE_BYTES, len(request), PIECE_BYTES)]
        try:
            return method.remote(first, *others)
        except RayError as error:
            raise _unreachable(error) from error


def joined(pieces: tuple[bytes, ...]) -> tuple[int, bytes]:
    """The kind and the request, from the arguments of a call."""
    return pieces[0][0], b"".join((memoryview(pieces[0])[1:], *pieces[1:]))


class _RayCall:
    """See `calls.Pending`."""

    __slots__ = ("_address", "_reference")

    def __init__(self, address: RayAddress, reference: Any) -> None:
        self._address = address
        self._reference = reference

    def answer(self, seconds: float) -> bytes | None:
        try:
            answer: bytes = ray.get(self._reference, timeout=seconds)
        except GetTimeoutError:
            return None
        except RayError as error:
            raise _unreachable(error) from error
        return answer

    def abandon(self) -> None:
        self._address.track(self._reference)


def _pass_on(call: Future[bytes], answer: asyncio.Future[bytes]) -> None:
    if answer.done():
        return  # cancelled
    error = call.exception()
    if error is None:
        answer.set_result(call.result())
    else:
        answer.set_exception(_unreachable(error))


def _unreachable(error: BaseException) -> MemberUnreachableError:
    """Without Ray's traceback."""
    lines = str(getattr(error, "cause", None) or error).strip().splitlines()
    return MemberUnreachableError(lines[0] if lines else type(error).__name__)
