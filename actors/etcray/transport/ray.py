"""Calls to members through Ray. The address wraps an actor handle.

This needs no port beside Ray's, and Ray's TLS and token settings apply. Nothing passes through Ray's object
store, which other jobs may have filled: see `large_replies`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

import ray
from ray.exceptions import ActorUnavailableError, GetTimeoutError, RayError

from etcray.protocol.methods import Kind
from etcray.runtime.raylets import Endpoint
from etcray.transport.large_replies import Assembly, inline_piece_bytes
from etcray.transport.link import MemberUnreachableError
from etcray.transport.reachability import Reachability
from etcray_storage.protocol.limits import KIB, STREAM_CALLS_MAX

ABANDONED_CALLS_MAX: Final = 4
"""Calls of one link that timed out and have not ended. At the limit the member is not called until one ends:
Ray would queue calls to a paused process without bound."""
PROBE_SECONDS: Final = 2.0
PROBES_MAX: Final = 256
"""A link that has reached ABANDONED_CALLS_MAX still sends a status call every PROBE_SECONDS, with at most
PROBES_MAX in flight. Only sending reveals a silently dropped connection, whose calls would otherwise never
end."""

PREFIXED_BYTES_MAX: Final = 64 * KIB
"""A request up to this size shares an argument with its kind. A larger one is not copied for that."""


class RayAddress:
    """The `calls.Callee` of one actor process. Each link has its own copy."""

    def __init__(self, handle: Any, node: str, raylet: Endpoint | None = None) -> None:
        """`node` is the ID of the actor's Ray node. Without its `raylet`, a network cut is not detected."""
        self._raylet = raylet
        self._reachability: Reachability | None = None
        self._handle = handle
        self._node = node
        self._unfinished: set[Future[bytes]] = set()
        """Abandoned calls, or all calls of an event loop. Single operations on a set are atomic."""
        self._probes: set[Future[bytes]] = set()
        self._called_at = 0.0
        self._piece_bytes = inline_piece_bytes()

    def __reduce__(self) -> tuple[Any, ...]:
        return RayAddress, (self._handle, self._node, self._raylet)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, RayAddress) and bool(self._handle == other._handle)

    def __hash__(self) -> int:
        return hash(self._handle)

    def is_local(self) -> bool:
        return bool(self._node == ray.get_runtime_context().get_node_id())

    def silent_host(self) -> str:
        if self._raylet is None or self._reachability is None or not self._reachability.is_cut():
            return ""
        return self._raylet[0]

    def begin(self, kind: Kind, request: bytes) -> _RayCall:
        return _RayCall(self, self._submit(kind, request, ABANDONED_CALLS_MAX))

    def call_async(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._await(self._submit(kind, request, STREAM_CALLS_MAX), Assembly(), answer)
        return answer

    def _await(self, reference: Any, assembly: Assembly, answer: asyncio.Future[bytes]) -> None:
        def on_end(call: Future[bytes]) -> None:
            with suppress(RuntimeError):  # the loop is closed
                answer.get_loop().call_soon_threadsafe(self._pass_on, call, assembly, answer)

        self.track(reference).add_done_callback(on_end)

    def _pass_on(self, call: Future[bytes], assembly: Assembly, answer: asyncio.Future[bytes]) -> None:
        if answer.done():
            return  # cancelled
        try:
            whole = assembly.add(call.result())
            if whole is None:
                self._await(self.fetch(assembly), assembly, answer)
            else:
                answer.set_result(whole)
        except Exception as error:
            answer.set_exception(_unreachable(error))

    def fetch(self, assembly: Assembly) -> Any:
        return assembly.fetch(self._handle)

    def track(self, reference: Any) -> Future[bytes]:
        """Count a call towards the limit until it ends."""
        call: Future[bytes] = reference.future()
        self._unfinished.add(call)
        call.add_done_callback(self._on_end)
        return call

    def _on_end(self, call: Future[bytes]) -> None:
        self._unfinished.discard(call)
        self.note_failure(call.exception())

    def note_failure(self, error: BaseException | None) -> None:
        if isinstance(error, ActorUnavailableError) and self._reachability is not None:
            self._reachability.check()

    def _submit(self, kind: Kind, request: bytes, unfinished_max: int) -> Any:
        if self._reachability is not None:
            if self._reachability.is_cut():
                raise MemberUnreachableError("the member's Ray node does not answer")
        elif self._raylet is not None:
            self._reachability = Reachability(self._raylet)
            self._reachability.check()
        if len(self._unfinished) >= unfinished_max:
            self._probe()
            raise MemberUnreachableError("the member has not answered its last calls")
        self._called_at = time.monotonic()
        if kind == Kind.MESSAGES:
            method = self._handle.exchange
        else:
            method = self._handle.probe if kind == Kind.STATUS else self._handle.call
        try:
            return method.remote(*arguments_of(kind, request, self._piece_bytes))
        except RayError as error:
            raise _unreachable(error) from error

    def _probe(self) -> None:
        now = time.monotonic()
        if now >= self._called_at + PROBE_SECONDS and len(self._probes) < PROBES_MAX:
            self._called_at = now
            with suppress(RayError):
                probe = self._handle.probe.remote(bytes([Kind.STATUS])).future()
                self._probes.add(probe)
                probe.add_done_callback(self._probes.discard)


def arguments_of(kind: int, request: bytes, piece_bytes: int) -> tuple[bytes, ...]:
    """The arguments of a call: as few as possible, because Ray releases the GIL for each."""
    if len(request) < min(PREFIXED_BYTES_MAX, piece_bytes):
        return (bytes([kind]) + request,)
    pieces = [request[at : at + piece_bytes] for at in range(0, len(request), piece_bytes)]
    return bytes([kind]), *pieces


def joined(arguments: tuple[bytes, ...]) -> tuple[int, bytes]:
    """Return the kind and the request from the arguments of a call. A single piece is not copied."""
    return arguments[0][0], b"".join(filter(None, (arguments[0][1:], *arguments[1:])))


class _RayCall:
    """The `calls.Pending` of a Ray call."""

    __slots__ = ("_address", "_assembly", "_reference")

    def __init__(self, address: RayAddress, reference: Any) -> None:
        self._address = address
        self._reference = reference
        self._assembly = Assembly()

    def answer(self, seconds: float) -> bytes | None:
        deadline = time.monotonic() + seconds
        try:
            while (whole := self._assembly.add(ray.get(self._reference, timeout=seconds))) is None:
                self._reference = self._address.fetch(self._assembly)
                seconds = max(0.0, deadline - time.monotonic())
        except GetTimeoutError:
            return None
        except RayError as error:
            self._address.note_failure(error)
            raise _unreachable(error) from error
        return whole

    def abandon(self) -> None:
        self._address.track(self._reference)


def _unreachable(error: BaseException) -> MemberUnreachableError:
    """Convert a Ray error, dropping its traceback."""
    lines = str(getattr(error, "cause", None) or error).strip().splitlines()
    return MemberUnreachableError(lines[0] if lines else type(error).__name__)
