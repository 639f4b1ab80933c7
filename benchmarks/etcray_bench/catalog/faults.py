"""Faults under load: the leader's process is killed, or one member is slow for a while."""

from collections.abc import Collection
from typing import Final

from etcray_bench.catalog.sick import Matrix
from etcray_bench.experiments.experiment import Experiment, Plot
from etcray_bench.experiments.schedule import kill, slow_disk, slow_peer
from etcray_bench.experiments.trial import Trial
from etcray_bench.results.records import ELECTION, PLACES

MARGIN_SECONDS_MAX: Final = 0.3
"""Rates exclude this much time around the start and the end of a fault."""


def _fault_times(trial: Trial) -> list[float]:
    return [event.at_seconds for event in trial.sample.events if event.name not in (ELECTION, PLACES)]


class _Failover(Experiment):
    def variant(self, names: Collection[str]) -> Experiment:
        return Matrix() if "who" in names or "fault" in names else self


FAILOVER = _Failover(
    "failover",
    "How long do writes pause after the leader's process is killed with SIGKILL?",
    variables={"system": ["etcray", "etcd"], "writers": 8},
    quick={"writers": 4},
    in_turns="system",
    sets={"writers": "clients"},
    options={"request_seconds_max": 1.0},
    faults=[kill("leader", at="33.3%")],
    measures={"failed_puts": lambda trial: trial.sample.failures},
    repetitions=50,
    quick_repetitions=2,
    seconds=6.0,
    seconds_min=3.0,
    plots=[
        Plot("timeline", lines=("system",)),
        Plot("distribution", lines=("system",), y="pause_ms", y_label="write pause, ms"),
    ],
    caption="Each repetition is one kill, on a new cluster. The pause is the longest interval in which no "
    "probe's write was acknowledged. A timeline shows the writers instead, who wait for a lost put until it "
    "times out. etcray notices a crash at once, while etcd waits for its election timeout.",
)


def _rates_around(trial: Trial) -> dict[str, float]:
    (begun, ended), margin = _fault_times(trial), min(MARGIN_SECONDS_MAX, trial.seconds / 12)
    before, during = trial.rate(margin, begun - margin), trial.rate(begun + margin, ended - margin)
    return {
        "before_per_second": before,
        "while_slow_per_second": during,
        "after_per_second": trial.rate(ended + margin, trial.seconds - margin),
        "share_while_slow": during / before if before else 0.0,
    }


_SHARE: Final = "throughput during the fault, relative to before"
_SLOW_PLOTS: Final = [
    Plot("timeline", lines=("role", "delay_ms")),
    Plot(
        "scaling", x="delay_ms", lines=("role", "clients"), y="share_while_slow", y_label=_SHARE, ideal="flat"
    ),
]

SLOW_DISK = Experiment(
    "slow-disk",
    "What happens to puts while the disk of the leader, or of one follower, is slow?",
    variables={"role": ["leader", "follower"], "delay_ms": [0.0, 5.0, 20.0, 100.0], "clients": 64},
    quick={"role": "follower", "delay_ms": 20.0, "clients": 16},
    faults=lambda point: [slow_disk(point["role"], point["delay_ms"], at="33.3%", until="66.7%")],
    measures=_rates_around,
    seconds=12.0,
    quick_seconds=3.0,
    plots=_SLOW_PLOTS,
    caption="One slow member, leader or follower, need not matter: the other two form a quorum.",
)

SLOW_PEER = Experiment(
    "slow-peer",
    "What happens to puts while one follower responds slowly?",
    variables={"role": "follower", "delay_ms": [0.0, 5.0, 20.0, 100.0], "clients": 64},
    quick={"delay_ms": 20.0, "clients": 16},
    faults=lambda point: [slow_peer(point["role"], point["delay_ms"], at="33.3%", until="66.7%")],
    measures=_rates_around,
    seconds=12.0,
    quick_seconds=3.0,
    plots=_SLOW_PLOTS,
)
