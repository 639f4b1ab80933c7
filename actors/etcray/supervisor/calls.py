"""The actor methods that the supervisor calls, with the types of their results.

During a rolling upgrade the actors are of the previous release, and calling a method that an actor lacks
kills it. So the names here never change.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Generic, NamedTuple, TypeVar

from etcray.protocol.member import ProposeReply, TransferReply, decode_propose_reply, decode_transfer_reply
from etcray.protocol.spec import ClusterSpec, decode_spec
from etcray.runtime.ray_runtime import Failure, locator
from etcray.supervisor.book import read_copy
from etcray_storage.protocol.commands import INTERNAL_SESSION, Batch, CommandKind, encode_batch

T = TypeVar("T")


@dataclass(frozen=True, slots=True, eq=False)
class Method(Generic[T]):
    """A method of an actor, and how its reply is decoded."""

    name: str
    decode: Callable[[Any], T]
    function: Callable[..., Any] | None = None
    """If set, this function runs in the actor's process instead, with the actor as its first argument."""


@dataclass(frozen=True, slots=True)
class CallError:
    """The result of a call that failed."""

    kind: Failure
    problem: str
    """The cause, in one line."""
    error: BaseException


class Location(NamedTuple):
    """Where an actor runs, with which version of etcray and which settings."""

    process_id: int
    ray_node: str
    version: str
    fixed_settings: bytes
    """See `logged_settings.fixed_in`."""


def _ignore(_reply: object) -> None:
    return None


OPEN: Final[Method[Any]] = Method("open", lambda reply: reply)
STATUS: Final[Method[bytes]] = Method("status", bytes)
"""The replies of these two depend on the kind of actor, so its record decodes them."""
LOCATE: Final[Method[Location]] = Method("locate", lambda reply: Location(*reply), locator())
MEMBER_DIED: Final[Method[None]] = Method("member_died", _ignore)
STOP: Final[Method[None]] = Method("stop", _ignore)
PROPOSE: Final[Method[ProposeReply]] = Method("propose", decode_propose_reply)
TRANSFER_LEADERSHIP: Final[Method[TransferReply]] = Method("transfer_leadership", decode_transfer_reply)
DISCARD: Final[Method[None]] = Method("discard", _ignore)
READ_SPEC: Final[Method[ClusterSpec | None]] = Method(
    "read_spec", lambda reply: decode_spec(reply) if reply else None, read_copy
)

SET_STREAMS: Final = Method("set_streams", _ignore)
SET_CLIENT_URLS: Final = Method("set_client_urls", _ignore)
SET_HISTORY: Final = Method("set_history", _ignore)
STORE_HINTS: Final = Method("store_hints", _ignore)
FENCE: Final = Method("fence", _ignore)
SET_OVERRIDES: Final = Method("set_overrides", _ignore)
READ_SETTINGS: Final = Method("read_settings", _ignore)
SET_HISTORY_COPIES: Final = Method("set_history_copies", _ignore)
SET_PEERS: Final = Method("set_peers", _ignore)


def own_batch(kind: CommandKind, request: bytes) -> bytes:
    """The argument of PROPOSE. It is not deduplicated, so applying the command twice must change nothing."""
    return encode_batch(Batch(INTERNAL_SESSION, secrets.randbits(62), 0, bytes([kind]), [request]))
