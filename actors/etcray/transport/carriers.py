"""Selects the transport of a cluster."""

from __future__ import annotations

from collections.abc import Callable

from etcray.protocol.spec import ClusterSpec, MemberSpec, Transport
from etcray.transport.calls import CallCarrier
from etcray.transport.direct.carrier import DirectCarrier
from etcray.transport.link import Carrier

wrapper: Callable[[Carrier, MemberSpec | None], Carrier] | None = None
"""Applied to every carrier that this process makes. Only the actors of experiments set it, to emulate a
network."""


def carrier_of(cluster: ClusterSpec, member: MemberSpec | None = None) -> Carrier:
    """`member`: the one that listens, in a member's process."""
    carrier: Carrier
    if cluster.transport is Transport.RAY:
        carrier = CallCarrier(cluster.timing.election_seconds)
    else:
        carrier = DirectCarrier(cluster, member)
    return carrier if wrapper is None else wrapper(carrier, member)
