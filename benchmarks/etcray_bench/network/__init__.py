"""An emulated network between a cluster's actors, on both transports and without root.

    Network(sites=("us", "eu", "asia"), rtt_ms=80, partitions=(Partition("us", at=2, seconds=3),))

Each actor is at a site. A wrapper around its links computes when each message would arrive, and holds it
until then. Messages wait side by side, so delay does not limit throughput; only bandwidth does. The
transports behave as on a real network: `direct` pipelines appends, and `ray` has one call in flight to each
peer, whose response is delayed too.

Both transports run over TCP, so messages on one link stay in order, and a lost packet is retransmitted: loss
is a delay of that message and of those behind it. A partition drops messages.

Clients are at the site of their gateway. The supervisor and Ray's own traffic are not affected. Clusters
without the laboratory's actors (`systems.slowed`) do not have the wrapper.

    description   sites, their connections and partitions; sweep variables
    timing        when a message arrives
    links         the wrapper
"""

from etcray_bench.network.description import VARIABLES, Network, Partition, network_of

__all__ = ["VARIABLES", "Network", "Partition", "network_of"]
