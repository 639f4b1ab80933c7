"""Many keys in the store: does it serve as fast as an empty one, and how much memory do they take?"""

from etcray_bench.experiments.experiment import Experiment, Plot
from etcray_bench.experiments.trial import Trial

KEYS = Experiment(
    "keys",
    "How fast are puts and ranges with 10,000 to 1,000,000 keys in the store?",
    variables={"keys": [10_000, 100_000, 1_000_000], "workload": ["put", "range"], "clients": 256},
    quick={"keys": [1_000, 10_000], "workload": "put", "clients": 64},
    in_turns="keys",
    sets={"keys": "preload_keys"},
    plots=[
        Plot("scaling", x="keys", lines=("workload", "clients"), ideal="flat"),
        Plot("scaling", x="keys", lines=("workload", "clients"), y="latency_ms_p99"),
    ],
    caption="The load uses a few additional keys; values have 256 bytes.",
)


def _member_memory(trial: Trial) -> dict[str, float]:
    sizes = [use.resident_bytes / 2**20 for use in trial.system.member_usage()]
    return {"member_resident_mib": max(sizes), "member_resident_mib_least": min(sizes)}


MEMORY = Experiment(
    "memory",
    "How much memory does a member need for the keys that it holds?",
    variables={"keys": [0, 10_000, 100_000, 1_000_000], "system": ["etcray", "etcd"]},
    quick={"keys": [0, 10_000]},
    in_turns="system",
    sets={"keys": "preload_keys"},
    workload=None,
    measures=_member_memory,
    repetitions=1,
    plots=[
        Plot("scaling", x="keys", lines=("system",), y="member_resident_mib", y_label="MiB, largest member")
    ],
    caption="Measured right after the keys were written, so it includes write buffers.",
)
