"""Calls to a copy of the history, which use the same transports as calls to members.

The supervisor gives gateways and other copies only the actor handle of a copy. A caller asks that actor for
its `HistoryAddress` (`address`), and makes all further calls over a link to that address.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from etcray.protocol.member import StreamAddress
from etcray.protocol.spec import ClusterSpec
from etcray.transport.calls import CallTransport
from etcray.transport.direct.transport import DirectTransport
from etcray.transport.large_replies import Beginning
from etcray.transport.link import Address, PeerTransport
from etcray_storage.protocol.limits import KIB
from etcray_storage.protocol.types import MemberId

RESULT_PIECE_BYTES: Final = 512 * KIB
"""A query result is fetched in pieces of this size. One piece for each of a link's `STREAM_CALLS_MAX` calls
stays below the backlog at which `direct` closes a connection."""

decode_result_start: Final = msgspec.msgpack.Decoder(bytes | Beginning).decode
"""Decodes the reply to `Kind.QUERY`: the whole result, or its first piece."""
decode_piece_request: Final = msgspec.msgpack.Decoder(tuple[int, int]).decode
"""Decodes the request of `Kind.PIECE`: the result's number and an offset."""


class HistoryAddress(NamedTuple):
    """Where one process of a copy listens."""

    id: MemberId
    """Names the copy in the handshake of `direct`."""
    address: Address

    def transport(self, cluster: ClusterSpec) -> PeerTransport:
        if isinstance(self.address, StreamAddress):
            return DirectTransport(cluster)
        return CallTransport(cluster.timing.election_seconds)
