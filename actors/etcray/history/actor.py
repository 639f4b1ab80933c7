"""One copy of the history as a Ray actor: a thin shell around `HistoryService`.

It is threaded, and each query holds a thread. The service is imported only in the actor's own process.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from etcray.protocol import history as api
from etcray.protocol.erasing import decode_erase_request
from etcray.protocol.spec import decode_spec
from etcray.runtime.ray_runtime import problem_of
from etcray.support.release import VERSION
from etcray.transport.large_replies import Assembly, LargeReplies, call_in_pieces
from etcray.transport.link import Address, Links
from etcray.transport.selection import transport_of
from etcray_storage.types import MemberId

if TYPE_CHECKING:
    from etcray.history.service import HistoryService

UNANSWERED_CALLS_MAX: Final = 4


@dataclass
class _RayPeer:
    """A `peer_link.Exchange` with another history actor."""

    handle: Any
    unanswered: list[Any] = field(default_factory=list, compare=False)
    """Calls that timed out. Their number is limited, because Ray would queue them without bound. The limit
    allows several, because only a further call reveals a connection that was dropped silently."""

    def __call__(self, data: bytes, seconds: float) -> bytes:
        import ray

        from etcray.history.replication.peer_link import PeerUnreachableError

        deadline, assembly = time.monotonic() + seconds, Assembly()
        self.unanswered = [call for call in self.unanswered if not ray.wait([call], timeout=0)[0]]
        if len(self.unanswered) >= UNANSWERED_CALLS_MAX:
            raise PeerUnreachableError("it has not answered its last calls")
        try:
            call = call_in_pieces(self.handle, "exchange", data)
            while (whole := assembly.add(ray.get(call, timeout=max(0, deadline - time.monotonic())))) is None:
                call = assembly.fetch(self.handle)
        except ray.exceptions.RayError as error:
            if isinstance(error, ray.exceptions.GetTimeoutError):
                self.unanswered.append(call)
            raise PeerUnreachableError(problem_of(error)) from error
        return whole


class HistoryActor:
    """The history's process. Created by the supervisor, which alone decides where and when."""

    version: Final = VERSION
    backs_up_to_urls: Final = True
    """Callers check for this attribute with `has_method`, because earlier releases treat a backup URL as a
    relative path."""

    def __init__(self, spec: bytes) -> None:
        from etcray_storage.engine import configure_arrow

        os.umask(0o077)  # files are private to their owner
        configure_arrow()
        from etcray.history.service import HistoryService

        cluster = decode_spec(spec)
        self._service: HistoryService = HistoryService(cluster)
        self._links = Links(transport_of(cluster).link)
        """The links to the members."""
        self.large_replies = LargeReplies()
        """For `call_in_pieces`."""
        assert cluster.history is not None, f"cluster {cluster.name} has no history"
        self._description = f"etcray {cluster.name}: {Path(cluster.history.directory).name}"

    def __repr__(self) -> str:
        """Shown in Ray's dashboard."""
        return self._description

    def open(self) -> bytes:
        """Open the store. Raises OperatingError if the directory cannot be used."""
        self._service.open()
        return self.status()

    def set_streams(self, addresses: dict[int, Address]) -> None:
        """Set the addresses of all members. Called again whenever one was restarted."""
        self._links.set_addresses(addresses)
        self._service.set_links(self._links.by_member)

    def configure(self, spec: bytes) -> None:
        """Take the retention, the redacted prefixes and the backup schedule of a newer spec."""
        self._service.configure(decode_spec(spec))

    def set_peers(self, peers: dict[str, Any], is_active: bool, is_one_starting: bool) -> None:
        """Set the handles of the other running copies, by name, and whether this copy is active."""
        exchanges = {name: _RayPeer(handle) for name, handle in peers.items()}
        self._service.set_peers(exchanges, is_active=is_active, is_one_starting=is_one_starting)

    def exchange(self, data: bytes) -> bytes:
        """Answer a call from another copy of the history."""
        return self._service.exchange(data)

    def rest(self, number: int, offset: int) -> bytes:
        """Return a further piece of a large reply."""
        return self.large_replies.rest(number, offset)

    def sync(self) -> bytes:
        """Repeat the erasures and prunings of the other copies. Returns an encoded `api.SyncReply`."""
        return api.encode(self._service.sync())

    def discard(self) -> None:
        """Close this copy and remove its files."""
        self._service.discard()

    def member_died(self, member: int) -> None:
        """The supervisor saw a member's process end."""
        self._service.member_died(MemberId(member))

    def query(self, request: bytes) -> bytes:
        """Take an encoded `api.QueryRequest`, and return an encoded `api.QueryReply`."""
        return api.encode(self._service.query(api.decode_query_request(request)))

    def note_requests(self, note: bytes) -> None:
        """Store an encoded `api.RequestsNote`. Raises OperatingError if that fails."""
        self._service.note_requests(api.decode_requests_note(note))

    def cancel(self, query_id: str) -> bool:
        """Stop a query. False if it is not known."""
        return self._service.cancel(query_id)

    def backup(self, directory: str, keep: int | None = None) -> bytes:
        """Back up into a directory of this machine. Returns an encoded `api.BackupReply`."""
        return api.encode(self._service.backup(directory, keep))

    def erase(self, request: bytes) -> bytes:
        """Take an encoded `EraseRequest`, and return an encoded `EraseReply`."""
        return api.encode(self._service.erase(decode_erase_request(request)))

    def prune(self, keep_bytes: int | None) -> bytes:
        """Drop the oldest revisions, or all with None. Returns an encoded `api.PruneReply`."""
        return api.encode(self._service.prune(keep_bytes))

    def status(self) -> bytes:
        """An encoded `api.HistoryStatus`."""
        self.large_replies.expire()
        return api.encode(self._service.status())

    def stop(self) -> None:
        """Cancel running queries and close the store, for good. Idempotent."""
        self._service.finish_backups()
        self._service.close()
