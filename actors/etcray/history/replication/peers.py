"""The other copies of the history, and the messages between copies."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, TypeVar

import msgspec

from etcray.protocol.history import RequestsNote
from etcray_storage.backup.receipts import Receipt
from etcray_storage.history.copying import Offer
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.manifest import Part
from etcray_storage.protocol.control import Pruning
from etcray_storage.revisions.extents import Extent

CALL_SECONDS: Final = 10.0
NOTE_SECONDS: Final = 2.0
"""How long forwarding audit records waits for each other copy."""

Response = TypeVar("Response")
PeerCall = Callable[[bytes, float], bytes]
"""Sends a request to another copy's `answer_peer`, with a timeout. Raises PeerUnreachableError."""


class PeerUnreachableError(Exception):
    """Another copy of the history did not answer."""


class Describe(msgspec.Struct, frozen=True, tag=True):
    """Answered by a `Description`."""

    revision: int = 0
    """The copy waits briefly for this revision before it answers."""


class Description(msgspec.Struct, frozen=True):
    extent: Extent
    erasures: tuple[Erasure, ...]
    """See `newest_erasure`."""
    is_erasing: bool
    prunings: tuple[Pruning, ...]
    part_bytes: int
    receipts: tuple[Receipt, ...] = ()


class ListParts(msgspec.Struct, frozen=True, tag=True):
    """Answered by an `Offer`."""

    knows_horizons: bool = False
    """A copy of 0.3 does not. It would take the parts for complete, so it gets no offer that has horizons."""


class ReadPart(msgspec.Struct, frozen=True, tag=True):
    """Answered as by `receiving.read_piece`."""

    part: Part
    offset: int


class ReportDamage(msgspec.Struct, frozen=True, tag=True):
    """Reports a part that did not match its checksum. The reply is None."""


class NoteRequests(msgspec.Struct, frozen=True, tag=True):
    """Audit records that the active copy was given. Answered by None."""

    note: RequestsNote


PeerRequest = Describe | ListParts | ReadPart | ReportDamage | NoteRequests
decode_peer_request = msgspec.msgpack.Decoder(PeerRequest).decode


class Peers:
    """The other copies, as the supervisor last listed them. Thread-safe. Calls raise PeerUnreachableError."""

    def __init__(self, *, are_known: bool = True) -> None:
        self._links: dict[str, PeerCall] = {}
        """Replaced as a whole."""
        self.are_known = are_known
        self.is_one_starting = False

    def set(self, calls: Mapping[str, PeerCall], *, is_one_starting: bool) -> None:
        self._links = dict(calls)
        self.is_one_starting, self.are_known = is_one_starting, True

    @property
    def names(self) -> list[str]:
        """The names of the other copies, the best source first."""
        return list(self._links)

    def describe(self, name: str, revision: int = 0) -> Description:
        return self._call(name, Describe(revision), Description)

    def list_parts(self, name: str) -> Offer:
        return self._call(name, ListParts(knows_horizons=True), Offer)

    def read_part(self, name: str, part: Part, offset: int) -> bytes | None:
        piece: bytes | None = self._call(name, ReadPart(part, offset), object)  # type: ignore[assignment]
        return piece

    def report_damage(self, name: str) -> None:
        self._call(name, ReportDamage(), object)

    def note_requests(self, note: RequestsNote) -> None:
        """A copy that does not answer misses these records."""
        for name in self.names:
            with suppress(PeerUnreachableError):
                self._call(name, NoteRequests(note), object, NOTE_SECONDS)

    def _call(
        self, name: str, request: PeerRequest, kind: type[Response], seconds: float = CALL_SECONDS
    ) -> Response:
        link = self._links.get(name)
        if link is None:
            raise PeerUnreachableError("it is not running")
        response = link(msgspec.msgpack.encode(request), seconds)
        if not response:
            raise PeerUnreachableError("it is not open")
        return msgspec.msgpack.decode(response, type=kind)
