"""A gateway over a `LocalMember`, whose answers a test can steer."""

from __future__ import annotations

from typing import Any

from etcray.protocol.spec import ClientTls
from etcray.testing.gateway import LocalGateway
from etcray_storage.protocol.types import ClusterId, MemberId
from tests.gateway.local_member import CLUSTER_ID, MEMBER_ID, LocalMember


class ServingGateway(LocalGateway):
    member: LocalMember

    def __init__(self, host: str = "127.0.0.1", tls: ClientTls | None = None, **options: Any) -> None:
        super().__init__(ClusterId(CLUSTER_ID), self._make_member, host, tls, **options)

    def _make_member(self) -> dict[MemberId, LocalMember]:
        self.member = LocalMember()
        return {MEMBER_ID: self.member}
