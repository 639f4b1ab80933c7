"""What the supervisor gives to Ray's metrics API."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace

from etcray.protocol.gateway import GatewayCounters
from etcray.protocol.spec import GatewaySpec
from etcray.supervisor.ray_metrics import COUNTERS, EXPORT_SECONDS, GAUGES, RayMetrics
from etcray.supervisor.records import GatewayRecord
from tests.manual.markdown import DOCS


def test_counters_continue_over_a_restart_and_a_removed_actor_is_down():
    seen = Counter()

    def metric(name, _text, _labels):
        def put(value, labels):
            seen[name, labels["actor"], labels["role"]] = value

        def add(value, labels):
            assert value > 0, "Ray raises"
            seen[name, labels["actor"], labels["role"]] += value

        return SimpleNamespace(set=put, inc=add)

    exported = RayMetrics(SimpleNamespace(Gauge=metric, Counter=metric))
    gateway = GatewayRecord("c", GatewaySpec(index=0, host="", port=1))
    common = {"name": "gateway0", "phase": "serving", "problem": "", "restarts": 0, "silent_seconds": 0}
    report = gateway.report(common | {"process_id": 1, "ray_node": ""}, {})
    status = SimpleNamespace(name="c", ready=True, healthy=True, conditions=(), actors=[report])
    for step, (reads, total) in enumerate([(5, 5), (5, 5), (7, 7), (None, 7), (8, 15), (2, 17)]):
        gateway.counters = None if reads is None else GatewayCounters(reads=reads)
        exported.turn(status, [gateway], step * EXPORT_SECONDS)
        assert seen["etcray_gateway_reads", "gateway0", "gateway"] == total
    status.actors = []
    for now, up in ((5.5 * EXPORT_SECONDS, 1), (6 * EXPORT_SECONDS, 0)):
        exported.turn(status, [], now)
        assert seen["etcray_actor_up", "gateway0", "gateway"] == up


def test_the_manual_lists_them_all():
    page = (DOCS / "monitoring.md").read_text()
    assert [name for name in (*GAUGES, *COUNTERS) if f"`ray_{name}`" not in page] == []
