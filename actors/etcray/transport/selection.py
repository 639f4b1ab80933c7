"""Selects the transport of a cluster."""

from __future__ import annotations

from collections.abc import Callable

from etcray.protocol.spec import ClusterSpec, MemberSpec, Transport
from etcray.transport.calls import CallTransport
from etcray.transport.direct.transport import DirectTransport
from etcray.transport.link import PeerTransport

wrapper: Callable[[PeerTransport, MemberSpec | None], PeerTransport] | None = None
"""Applied to every transport that this process makes. Only the actors of experiments set it, to emulate a
network."""


def transport_of(cluster: ClusterSpec, member: MemberSpec | None = None) -> PeerTransport:
    """The cluster's transport. In a member's process, `member` is that member, for which the transport
    listens."""
    carrier: PeerTransport
    if cluster.transport is Transport.RAY:
        carrier = CallTransport(cluster.timing.election_seconds)
    else:
        carrier = DirectTransport(cluster, member)
    return carrier if wrapper is None else wrapper(carrier, member)
