"""Which carrier a cluster's processes use."""

from __future__ import annotations

from etcray.protocol.spec import ClusterSpec, MemberSpec, Transport
from etcray.transport.calls import CallCarrier
from etcray.transport.direct.carrier import DirectCarrier
from etcray.transport.link import Carrier


def carrier_of(cluster: ClusterSpec, member: MemberSpec | None = None) -> Carrier:
    """`member`: the one that listens, in a member's process."""
    if cluster.transport is Transport.RAY:
        return CallCarrier(cluster.timing.election_seconds)
    return DirectCarrier(cluster, member)
