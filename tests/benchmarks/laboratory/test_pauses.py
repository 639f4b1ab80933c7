"""How experiments measure and report pauses. `load/test_probes` tests the instrument."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcray_bench.catalog.registry import find
from etcray_bench.experiments.progress import describe
from etcray_bench.lab import Experiment, Fault, pause, run
from etcray_bench.load import availability
from etcray_bench.report import comparison, summary
from etcray_bench.report.charts import charts_of
from etcray_bench.report.contents import report_json
from etcray_bench.report.timelines import election_times
from etcray_bench.results.records import AT_LEAST, ELECTION, UNTIMED, Event
from tests.benchmarks.laboratory.synthetic import killed, run_of
from tests.etcd_tools import require_etcd

pytestmark = pytest.mark.slow

CURVE = [{"system": one, "election_timeout": ms} for one in ("etcray", "etcd") for ms in (200, 2_000)]
MATRIX = ("put_pause_ms", "get_pause_ms", "watch_pause_ms")


def paused(ms, system="etcray", *, fault="kill", names=("pause_ms",), suffix=""):
    return replace(
        killed(ms, system),
        events=(Event(at_seconds=1.0, name=fault, detail="the leader"),),
        figures={name + suffix: ms for name in names} | {"lost_leases": 0, "elections": 1},
    )


@pytest.mark.parametrize(
    ("experiment", "points"),
    [
        ("failover", CURVE),
        ("failover", CURVE[:1]),
        ("failover", find("failover").variant(["fault"]).points({}, quick=True)),
        ("performance", [{"row": "killed-leader", "cluster": one} for one in ("ray-3", "etcd")]),
        ("versus-etcd", [{"load": "failover", "system": one} for one in ("etcd", "etcray ray")]),
        ("sweep", CURVE[:2]),
    ],
)
def test_a_point_with_a_pause_that_did_not_end_has_a_lower_bound_and_no_mean(experiment, points):
    names = MATRIX if "fault" in points[0] else ("pause_ms",)
    ended, unended = [paused(300, names=names)] * 2, paused(34_000, names=names, suffix=AT_LEAST)
    mixed = [paused(7_777, names=names), unended]
    found = run_of(points, lambda point: mixed if point is points[-1] else ended, experiment)
    compared = comparison.table(comparison.compare([run_of(points, lambda _: ended, experiment)], [found]))
    (report,) = json.loads(report_json([found], "file"))["runs"]
    for shown in map(str, (summary.table_of(found).rows, report["tables"], compared.rows)):
        assert "at least 34" in shown
        assert " in 1 of 2" in shown
        assert "7,777" not in shown
    assert "7777" not in str([one["values"] for one in report["measures"]])
    assert "A pause did not end. It lasted at least 34,000 ms" in summary.text_of(found)
    assert "7,777" not in summary.text_of(found)
    assert "pause_ms at least 34,000" in describe(unended)
    if len(points) > 1 and experiment != "versus-etcd":
        assert any('id="lower-bound"' in plot["svg"] for plot in report["plots"])


@pytest.mark.parametrize(
    ("slope", "fault", "is_said"), [(0, "kill", True), (1.5, "kill", False), (0, "pause", False)]
)
def test_the_report_says_where_the_pause_does_not_follow_the_timeout(slope, fault, is_said):
    def samples(point):
        return [paused(150 + slope * point["election_timeout"], point["system"], fault=fault)] * 3

    first = charts_of(run_of(CURVE, samples, "failover"))[0]
    assert (first.plot.x, first.plot.y) == ("election_timeout", "pause_ms")
    assert [line.name for line in first.panel.lines] == ["etcray", "etcd"]
    assert ("With etcray, the pause does not follow" in first.finding.sentences[0]) == is_said
    assert "With etcd, the pause does not follow" not in first.finding.sentences[0]


def test_pauses_of_an_earlier_release_get_a_warning():
    older = replace(killed(1_100), conditions={})
    assert "without probes" in summary.text_of(run_of(CURVE, lambda _: [older], "failover"))
    assert "without probes" not in summary.text_of(run_of(CURVE, lambda _: [paused(300)], "failover"))


def on_etcd(tmp_path, repetitions, **arguments):
    options = {"system": "etcd", "members": 1, "workload": "range", "keys": 1, "rate": 20, "clients": 1}
    briefly = {"seconds": 0.3, "warmup_seconds": 0, "repetitions": repetitions}
    experiment = Experiment("faulty", options=options, **arguments)
    frame = run(experiment, results=tmp_path / "results", etcd=str(require_etcd()), **briefly)
    assert list(frame.error) == [""] * repetitions
    return frame


def test_a_fault_is_followed_by_a_new_cluster_and_probes_leave_no_revision(tmp_path):
    systems = []
    fault = Fault("mine", lambda trial: systems.append(trial.system), at=0)
    frame = on_etcd(
        tmp_path, 2, faults=[fault], measures={"revision": lambda trial: trial.client.status().revision}
    )
    assert systems[0] is not systems[1]
    assert list(frame.revision) == [2, 2]
    assert all(frame.pause_ms > 0)


def test_a_load_of_reads_without_a_fault_is_measured_without_writes(tmp_path):
    measures = {"entries": lambda trial: trial.sample.log_entries}
    frame = on_etcd(tmp_path, 1, variables={"tolerate_failures": True}, measures=measures)
    assert frame.entries[0] == 0
    assert frame.pause_ms[0] > 0


def test_a_pause_that_only_the_removal_of_its_fault_ends_is_a_lower_bound(tmp_path, monkeypatch):
    shorten = Fault("shorten", lambda _: monkeypatch.setattr(availability, "RESUME_SECONDS_MAX", 1.0), at=0)
    frame = on_etcd(tmp_path, 1, faults=[shorten, pause("leader", at=0.1)])
    assert "pause_ms" not in frame
    assert frame.pause_ms_lower_bound[0] > 0


def test_an_election_at_an_unknown_time_gets_no_marker():
    details = {1.5: "term 2", 3.0: f"term 3{UNTIMED}"}
    events = [Event(at_seconds=at, name=ELECTION, detail=detail) for at, detail in details.items()]
    assert election_times(SimpleNamespace(events=events)) == [1.5]
