"""Experiments that run a built-in workload at each point, and vary the cluster or the load."""

from etcray_bench.experiments.experiment import Experiment, Plot, PointValues
from etcray_bench.experiments.trial import Trial
from etcray_bench.results.records import Value

P50, P99 = "latency_ms_p50", "latency_ms_p99"

CLIENTS = Experiment(
    "clients",
    "How do throughput and latency change from 1 to 1,024 clients?",
    variables={"workload": ["put", "range", "txn"], "clients": [1, 4, 16, 64, 256, 1024]},
    quick={"workload": "put", "clients": [1, 16, 64]},
    plots=[
        Plot("tradeoff", x="clients", lines=("workload",)),
        Plot("scaling", x="clients", lines=("workload",), ideal="linear"),
        Plot("percentiles", lines=("clients",)),
    ],
)

MEMBERS = Experiment(
    "members",
    "What are put throughput and latency with 1, 3, 5 or 7 members?",
    variables={"members": [1, 3, 5, 7], "clients": [1, 64, 256]},
    quick={"members": [1, 3], "clients": 64},
    plots=[
        Plot("scaling", x="members", lines=("clients",), ideal="flat"),
        *(Plot("scaling", x="members", lines=("clients",), y=y) for y in (P50, P99)),
    ],
    caption="Every member stores everything, so more members cannot be faster; the ideal is no slowdown.",
)

GATEWAY_WATCHERS = 16


def _leader_cpu_us(trial: Trial) -> float:
    leader = trial.sample.roles.get("leader")
    return 0.0 if leader is None else leader.cpu_seconds * 1e6 / max(1, trial.sample.requests)


def _watched(point: PointValues) -> dict[str, Value]:
    return {"watchers": GATEWAY_WATCHERS, "keys": 1_000} if point["workload"] == "watch" else {}


GATEWAYS = Experiment(
    "gateways",
    "How do throughput and the leader's CPU for a request change with the number of gateways?",
    variables={
        "gateways": [1, 4, 16],
        "workload": ["put", "range", "serializable-range", "watch", "lease-keep-alive"],
        "clients": 64,
        "system": "etcray",
    },
    quick={"gateways": [1, 2], "workload": "range"},
    in_turns="system",
    options=_watched,
    measures={"leader_cpu_us": _leader_cpu_us},
    lower_is_better=["leader_cpu_us"],
    plots=[
        Plot("scaling", x="gateways", lines=("system", "clients"), ideal="flat"),
        Plot("scaling", x="gateways", lines=("system", "clients"), y=P99),
        Plot(
            "scaling",
            x="gateways",
            lines=("system", "clients"),
            y="leader_cpu_us",
            y_label="us of leader CPU",
        ),
    ],
    caption=f"The clients, and the {GATEWAY_WATCHERS} watchers of the workload `watch`, are spread over the "
    "gateways. Above `relay_above_gateways`, followers merge the gateways' calls. `--set system=etcray,etcd` "
    "measures etcd in turns; it has no gateways, so its three members are the same at each point.",
)

READS = Experiment(
    "reads",
    "What does a linearizable read cost, compared with a serializable one, at different cluster sizes?",
    variables={"members": [1, 3, 5], "workload": ["range", "serializable-range"], "clients": [1, 64, 256]},
    quick={"members": 3, "clients": 64},
    plots=[
        Plot("bars", x="clients", lines=("workload",)),
        Plot("percentiles", lines=("workload",)),
        Plot("scaling", x="members", lines=("workload", "clients"), ideal="flat"),
    ],
)

MIXES = Experiment(
    "mixes",
    "How fast are the YCSB workloads, and a Kubernetes-like one?",
    variables={"workload": [*(f"ycsb-{letter}" for letter in "abcdef"), "kubernetes"], "clients": 64},
    quick={"workload": ["ycsb-a", "kubernetes"], "clients": 16},
    plots=[Plot("bars", x="workload", lines=("clients",)), Plot("percentiles", lines=("workload",))],
)


def _mib_per_second(trial: Trial) -> float:
    return trial.sample.requests_per_second * int(trial.point["value_bytes"]) / 2**20


VALUE_SIZE = Experiment(
    "value-size",
    "How does the value size affect the cost of a put?",
    variables={"value_bytes": [32, 256, 1024, 4096, 16384, 65536], "clients": 64},
    quick={"value_bytes": [32, 4096]},
    options={"keys": 2_000},
    measures={"value_mib_per_second": _mib_per_second},
    plots=[
        Plot("scaling", x="value_bytes", lines=("clients",), ideal="flat"),
        Plot(
            "scaling", x="value_bytes", lines=("clients",), y="value_mib_per_second", y_label="MiB per second"
        ),
    ],
)

BATCHING = Experiment(
    "batching",
    "How much does batching gain, and what is the best batch size for a gateway?",
    variables={"batch_requests": [1, 16, 128, 2048], "batches_in_flight": [1, 4], "clients": [64, 256]},
    quick={"batch_requests": [16, 2048], "batches_in_flight": 4, "clients": 64},
    sets={"batch_requests": "gateway_batch_requests", "batches_in_flight": "gateway_batches_in_flight"},
    plots=[
        Plot("scaling", x="batch_requests", lines=("batches_in_flight", "clients")),
        Plot("scaling", x="batch_requests", lines=("batches_in_flight", "clients"), y=P99),
    ],
)

DURABILITY = Experiment(
    "durability",
    "How much faster are writes that are acknowledged without fsync?",
    variables={"durability": ["synced", "written"], "clients": [1, 64, 256]},
    quick={"clients": 64},
    in_turns="durability",
    plots=[Plot("bars", x="clients", lines=("durability",)), Plot("percentiles", lines=("durability",))],
    caption="`written` loses acknowledged writes if a majority of the machines lose power: do not use it for "
    "data that matters.",
)

TRANSPORT = Experiment(
    "transport",
    "How much faster are sockets between the actors than Ray's actor calls?",
    variables={
        "transport": ["ray", "direct"],
        "workload": ["put", "range"],
        "clients": [1, 16, 64, 256, 1024],
    },
    quick={"workload": "put", "clients": [1, 64]},
    in_turns="transport",
    plots=[
        *(Plot(kind, x="clients", lines=("transport",)) for kind in ("tradeoff", "bars")),
        Plot("percentiles", lines=("transport",)),
    ],
)

LEARNERS = Experiment(
    "learners",
    "How much do learners (non-voting members) slow down writes?",
    variables={"learners": [0, 1, 2], "clients": [1, 64, 256]},
    quick={"learners": [0, 1], "clients": 64},
    plots=[
        Plot("scaling", x="learners", lines=("clients",), ideal="flat"),
        Plot("scaling", x="learners", lines=("clients",), y=P50),
    ],
)

HISTORY = Experiment(
    "history",
    "How much does the history actor slow down puts?",
    variables={"history": [True, False], "clients": [1, 64, 256]},
    quick={"clients": 64},
    in_turns="history",
    plots=[Plot("bars", x="clients", lines=("history",)), Plot("percentiles", lines=("history",))],
)

WATCHERS = Experiment(
    "watchers",
    "What are event throughput and latency with 1 to 1,000 watchers?",
    variables={"watchers": [1, 10, 100, 1000], "writers": [1, 16]},
    quick={"watchers": [10, 100], "writers": 1},
    sets={"writers": "clients"},
    workload="watch",
    options={"keys": 1_000},
    plots=[
        Plot(
            "scaling", x="watchers", lines=("writers",), y_label="events delivered per second", ideal="linear"
        ),
        Plot("scaling", x="watchers", lines=("writers",), y=P50),
        Plot("percentiles", lines=("watchers", "writers")),
    ],
    caption="A writer's next put waits until all watchers have received the previous one.",
)
