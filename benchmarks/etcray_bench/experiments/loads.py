"""Questions that the same load answers at each point: what is varied is the cluster, or the load."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, ClassVar, Final

from etcray_bench.experiments.experiment import (
    Experiment,
    Plot,
    PointValues,
    Settings,
    Teller,
    Variable,
)
from etcray_bench.results.records import Sample
from etcray_bench.systems.spec import TRANSPORTS, SystemSpec
from etcray_bench.systems.system import System

CLIENTS: Final = Variable("clients", (1, 64, 256), quick=(64,))


class Clients(Experiment):
    """The first question about any store: what does it do under load?"""

    name = "clients"
    question = "How do throughput and latency change from 1 to 1,024 clients?"
    variables = (
        Variable("workload", ("put", "range", "txn"), quick=("put",)),
        Variable("clients", (1, 4, 16, 64, 256, 1024), quick=(1, 16, 64)),
    )
    plots = (
        Plot("tradeoff", x="clients", lines=("workload",)),
        Plot("scaling", x="clients", lines=("workload",), ideal="linear"),
        Plot("percentiles", lines=("clients",)),
    )


class Members(Experiment):
    """More members survive more failures. What do they cost?"""

    name = "members"
    question = "What are put throughput and latency with 1, 3, 5 or 7 members?"
    variables = (Variable("members", (1, 3, 5, 7), quick=(1, 3)), CLIENTS)
    plots = (
        Plot("scaling", x="members", lines=("clients",), ideal="flat"),
        Plot("scaling", x="members", lines=("clients",), y="latency_ms_p50"),
        Plot("scaling", x="members", lines=("clients",), y="latency_ms_p99"),
    )
    caption = "Every member stores everything, so more members cannot be faster; the ideal is no slowdown."


class Gateways(Experiment):
    """They hold no state, so there may be many. Do they share the work?"""

    name = "gateways"
    question = "How does the rate of puts and of ranges grow with the number of gateways?"
    variables = (
        Variable("gateways", (1, 2, 4), quick=(1, 2)),
        Variable("workload", ("put", "range", "serializable-range"), quick=("range",)),
        Variable("clients", (256,), quick=(64,)),
    )
    plots = (
        Plot("scaling", x="gateways", lines=("workload", "clients"), ideal="linear"),
        Plot("scaling", x="gateways", lines=("workload", "clients"), y="latency_ms_p99"),
    )
    caption = (
        "Ideal scaling needs a core per gateway; it cannot be reached if one gateway saturates the machine."
    )


class Reads(Experiment):
    """A linearizable read asks a majority whether the leader still leads; a serializable one asks nobody."""

    name = "reads"
    question = (
        "What does a linearizable read cost, compared with a serializable one, at different cluster sizes?"
    )
    variables = (
        Variable("members", (1, 3, 5), quick=(3,)),
        Variable("workload", ("range", "serializable-range")),
        CLIENTS,
    )
    plots = (
        Plot("bars", x="clients", lines=("workload",)),
        Plot("percentiles", lines=("workload",)),
        Plot("scaling", x="members", lines=("workload", "clients"), ideal="flat"),
    )


class Mixes(Experiment):
    """Loads like those of real users."""

    name = "mixes"
    question = "How fast are the YCSB workloads, and a Kubernetes-like one?"
    variables = (
        Variable(
            "workload",
            (*(f"ycsb-{letter}" for letter in "abcdef"), "kubernetes"),
            quick=("ycsb-a", "kubernetes"),
        ),
        Variable("clients", (64,), quick=(16,)),
    )
    plots = (
        Plot("bars", x="workload", lines=("clients",)),
        Plot("percentiles", lines=("workload",)),
    )


class ValueSize(Experiment):
    """Is a store bound by requests or by bytes?"""

    name = "value-size"
    question = "How does the value size affect the cost of a put?"
    variables = (
        Variable("value_bytes", (32, 256, 1024, 4096, 16384, 65536), quick=(32, 4096)),
        Variable("clients", (64,)),
    )
    plots = (
        Plot("scaling", x="value_bytes", lines=("clients",), ideal="flat"),
        Plot(
            "scaling",
            x="value_bytes",
            lines=("clients",),
            y="value_mib_per_second",
            y_label="MiB of values per second",
        ),
    )

    def load(self, point: PointValues) -> dict[str, Any]:
        return {**super().load(point), "keys": 2_000}

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Teller) -> Sample:
        sample = super().measure(system, point, settings, tell)
        mib = sample.requests_per_second * int(point["value_bytes"]) / 2**20
        return replace(sample, figures={"value_mib_per_second": mib})


class Batching(Experiment):
    """A gateway sends what has gathered as one batch. How large may it be, and how many on their way?"""

    name = "batching"
    question = "How much does batching gain, and what is the best batch size for a gateway?"
    variables = (
        Variable("batch_requests", (1, 16, 128, 2048), quick=(16, 2048)),
        Variable("batches_in_flight", (1, 4), quick=(4,)),
        Variable("clients", (64, 256), quick=(64,)),
    )
    plots = (
        Plot("scaling", x="batch_requests", lines=("batches_in_flight", "clients")),
        Plot("scaling", x="batch_requests", lines=("batches_in_flight", "clients"), y="latency_ms_p99"),
    )

    def spec(self, point: PointValues) -> SystemSpec:
        requests, batches = int(point["batch_requests"]), int(point["batches_in_flight"])
        return SystemSpec(tune=(("gateway_batch_requests", requests), ("gateway_batches_in_flight", batches)))


class Durability(Experiment):
    """An acknowledged write is synced on a majority. This is what that costs."""

    name = "durability"
    question = "How much faster are writes that are acknowledged without fsync?"
    variables = (Variable("durability", ("synced", "written"), in_turns=True), CLIENTS)
    plots = (
        Plot("bars", x="clients", lines=("durability",)),
        Plot("percentiles", lines=("durability",)),
    )
    caption = (
        "`written` loses acknowledged writes if a majority of the machines lose power: do not use it for "
        "data that matters."
    )


class Transport(Experiment):
    """Messages between the actors travel by Ray's actor calls, or by sockets."""

    name = "transport"
    question = "How much faster are sockets between the actors than Ray's actor calls?"
    variables = (
        Variable("transport", TRANSPORTS, in_turns=True),
        Variable("workload", ("put", "range"), quick=("put",)),
        Variable("clients", (1, 16, 64, 256, 1024), quick=(1, 64)),
    )
    plots = (
        Plot("tradeoff", x="clients", lines=("transport",)),
        Plot("bars", x="clients", lines=("transport",)),
        Plot("percentiles", lines=("transport",)),
    )


class Learners(Experiment):
    """A learner gets everything and decides nothing."""

    name = "learners"
    question = "How much do learners (non-voting members) slow down writes?"
    variables = (Variable("learners", (0, 1, 2), quick=(0, 1)), CLIENTS)
    plots = (
        Plot("scaling", x="learners", lines=("clients",), ideal="flat"),
        Plot("scaling", x="learners", lines=("clients",), y="latency_ms_p50"),
    )


class HistoryActor(Experiment):
    """The history follows every revision, in a process of its own. Do the members' clients notice?"""

    name = "history"
    question = "How much does the history actor slow down puts?"
    variables = (Variable("history", (True, False), in_turns=True), CLIENTS)
    plots = (
        Plot("bars", x="clients", lines=("history",)),
        Plot("percentiles", lines=("history",)),
    )


class Watchers(Experiment):
    """Every event goes to everybody who watches."""

    name = "watchers"
    question = "What are event throughput and latency with 1 to 1,000 watchers?"
    variables: ClassVar[tuple[Variable, ...]] = (
        Variable("watchers", (1, 10, 100, 1000), quick=(10, 100)),
        Variable("writers", (1, 16), quick=(1,)),
    )
    plots = (
        Plot(
            "scaling", x="watchers", lines=("writers",), y_label="events delivered per second", ideal="linear"
        ),
        Plot("scaling", x="watchers", lines=("writers",), y="latency_ms_p50"),
        Plot("percentiles", lines=("watchers", "writers")),
    )
    caption = (
        "A writer's next put waits until all watchers have received the previous one, so no watcher falls "
        "behind."
    )

    def load(self, point: PointValues) -> dict[str, Any]:
        watchers, writers = int(point["watchers"]), int(point["writers"])
        return {"workload": "watch", "clients": writers, "watchers": watchers, "keys": 1_000}
