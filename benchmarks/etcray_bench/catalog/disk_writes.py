"""Write amplification: the bytes that reach the disks for each byte that clients put."""

from __future__ import annotations

from etcray.support.processes import descendants
from etcray_bench.catalog.start import await_history, launch_until_ready, startable_of
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.experiments.variables import cluster_conditions
from etcray_bench.load import Load, run_load
from etcray_bench.processes import cpu_seconds, written_bytes
from etcray_bench.results.records import Sample
from etcray_bench.results.store import now
from etcray_bench.systems.spec import ETCD, ETCRAY, SystemSpec


class DiskWrites(Experiment):
    name = "disk-writes"
    question = "How many bytes do three members and the history write for each byte that is put?"
    variables = (
        Variable("value_bytes", (2_000, 10_000, 100_000), quick=(10_000,)),
        Variable("system", (ETCRAY, ETCD), in_turns=True),
    )
    plots = (Plot("bars", x="value_bytes", lines=("system",), y="write_amplification"),)
    lower_is_better = ("write_amplification", "cpu_us_per_put")
    seconds = 10.0
    measures_alone = True
    caption = (
        "32 clients, by the kernel's count for all processes. The warm-up is as long as the measurement, "
        "so that the writes deferred into the measured time balance those deferred beyond it."
    )

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        spec, size, started_at = SystemSpec(system=str(point["system"])), int(point["value_bytes"]), now()
        store = startable_of(spec, settings, bare_ray="")

        def used() -> tuple[int, float]:
            processes = [one for root in store.process_ids for one in (root, *descendants(root))]
            return sum(map(written_bytes, processes)), sum(map(cpu_seconds, processes))

        try:
            launch_until_ready(store)
            await_history(store)
            tell("putting")
            load = Load(
                endpoints=tuple(store.endpoints),
                workload="put",
                clients=32,
                keys=100,
                value_bytes=size,
                seconds=settings.seconds,
                warmup_seconds=0.0,
            )
            run_load(load)
            before, puts, after = used(), run_load(load).operations, used()
        finally:
            store.stop(orderly=True)
        return Sample(
            system=spec.system,
            started_at=started_at,
            seconds=settings.seconds,
            figures={
                "write_amplification": (after[0] - before[0]) / (puts * size),
                "cpu_us_per_put": (after[1] - before[1]) / puts * 1e6,
                "puts_per_second": puts / settings.seconds,
            },
            conditions=cluster_conditions(spec),
        )
