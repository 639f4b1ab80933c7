"""History as a Ray actor: the thin shell that gives `HistoryService` its place in the cluster.

A threaded actor like a member's, for the same reasons; a query holds one of its threads. And as there, the
service is imported in this actor's own process alone.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from etcray.protocol import history as api
from etcray.protocol.erasing import decode_erase_request
from etcray.protocol.spec import decode_spec
from etcray.transport.carriers import carrier_of
from etcray.transport.link import Address, Links
from etcray_storage.types import MemberId

if TYPE_CHECKING:
    from etcray.history.service import HistoryService


class HistoryActor:
    """The history's process. Created by the supervisor, which alone decides where and when."""

    def __init__(self, spec: bytes) -> None:
        from etcray_storage.engine import configure_arrow

        os.umask(0o077)  # what this process writes is for its owner
        configure_arrow()
        from etcray.history.service import HistoryService

        cluster = decode_spec(spec)
        self._service: HistoryService = HistoryService(cluster)
        self._links = Links(carrier_of(cluster).link)
        """To the members."""

    def open(self) -> bytes:
        """Open the store. Raises OperatingError if the directory cannot be used."""
        self._service.open()
        return self.status()

    def set_streams(self, addresses: dict[int, Address]) -> None:
        """Where all members are; called again whenever one of them was created anew."""
        self._links.set_addresses(addresses)
        self._service.set_links(self._links.by_member)

    def configure(self, spec: bytes) -> None:
        """Take the retention, the redacted prefixes and the backup schedule of a newer spec."""
        self._service.configure(decode_spec(spec))

    def member_died(self, member: int) -> None:
        """The supervisor saw a member's process end."""
        self._service.member_died(MemberId(member))

    def query(self, request: bytes) -> bytes:
        """Give an encoded `api.QueryRequest`, get an encoded `api.QueryReply`."""
        return api.encode(self._service.query(api.decode_query_request(request)))

    def note_requests(self, note: bytes) -> None:
        """Keep an encoded `api.RequestsNote`. Raises OperatingError if that cannot be."""
        self._service.note_requests(api.decode_requests_note(note))

    def cancel(self, query_id: str) -> bool:
        """Stop a query. False if it is not known."""
        return self._service.cancel(query_id)

    def backup(self, directory: str, keep: int | None = None) -> bytes:
        """Back up into a directory of this machine. An encoded `api.BackupReply`."""
        return api.encode(self._service.backup(directory, keep))

    def erase(self, request: bytes) -> bytes:
        """Give an encoded `EraseRequest`, get an encoded `EraseReply`."""
        return api.encode(self._service.erase(decode_erase_request(request)))

    def prune(self, keep_bytes: int | None) -> bytes:
        """Drop the oldest revisions, or with None all. An encoded `api.PruneReply`."""
        return api.encode(self._service.prune(keep_bytes))

    def status(self) -> bytes:
        """An encoded `api.HistoryStatus`."""
        return api.encode(self._service.status())

    def stop(self) -> None:
        """Cancel what runs and close the store. The process is of no use afterwards. Idempotent."""
        self._service.close()
