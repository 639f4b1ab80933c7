"""Five members in three regions, and clients in one of them."""

from collections.abc import Mapping
from typing import Final

from etcray_bench.experiments.experiment import Experiment, Plot
from etcray_bench.network import Network

REGIONS: Final = ("us-east", "us-west", "europe")
RTT_MS: Final = {"us-east": {"us-west": 60.0, "europe": 80.0}, "us-west": {"europe": 140.0}}
PLACEMENTS: Final = {
    "3+1+1": ("us-east", "us-east", "us-east", "us-west", "europe"),
    "2+2+1": ("us-east", "us-east", "us-west", "us-west", "europe"),
}


def _network(point: Mapping[str, str]) -> Network:
    members = PLACEMENTS[point["placement"]]
    return Network(
        sites=REGIONS, rtt_ms=RTT_MS, members=members, gateways=REGIONS[:1], leader=point["leader"]
    )


GEO = Experiment(
    "geo",
    "How does write latency depend on where the leader and a quorum are, over three regions?",
    variables={"transport": ["ray", "direct"], "placement": list(PLACEMENTS), "leader": REGIONS},
    quick={"transport": "ray", "leader": REGIONS[:2]},
    options={"members": 5, "clients": 16},
    network=_network,
    interleaved=False,
    plots=[
        Plot("bars", x="leader", lines=("placement",), y="latency_ms_p50"),
        Plot("bars", x="leader", lines=("placement",)),
    ],
    caption="The clients are in us-east. Round trips take 60 ms from there to us-west and 80 ms to europe, "
    "and 140 ms between those two. A placement counts the members in the three regions, in this order; "
    "2+2+1 survives the loss of any region.",
)
