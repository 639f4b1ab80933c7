"""The history's links to the members, shared by the threads that call them."""

from __future__ import annotations

from collections.abc import Mapping

from etcray.protocol.methods import Kind
from etcray.transport.link import Link, MemberUnreachableError
from etcray_storage.types import MemberId


class MemberLinks:
    def __init__(self) -> None:
        self._links: Mapping[MemberId, Link] = {}
        """Replaced as a whole."""

    def set(self, links: Mapping[MemberId, Link]) -> None:
        self._links = dict(links)

    @property
    def members(self) -> list[MemberId]:
        return list(self._links)

    def call(self, member: MemberId, kind: Kind, request: bytes, seconds: float) -> bytes:
        """Raises MemberUnreachableError, also for a member that is not known."""
        link = self._links.get(member)
        if link is None:
            raise MemberUnreachableError(f"member {member:x} is not known")
        return link.call(kind, request, seconds)
