"""Every output says the same about each failure in the table.

The real supervisor makes the status, in the simulation. A real gateway, in front of a real member, shows it.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from contextlib import contextmanager
from functools import cache
from types import SimpleNamespace

import pytest
import typer
from msgspec.structs import replace
from typer.testing import CliRunner

from etcray.cli.cluster.status import conditions_at
from etcray.cli.main import app
from etcray.client import Client
from etcray.config.option_table import OPTIONS
from etcray.gateway.metrics.of_gateway import add_conditions
from etcray.gateway.metrics.of_queues import QueueCounts, add_queues
from etcray.gateway.metrics.text import Page
from etcray.health import kinds
from etcray.health.diagnosis import diagnose, explain
from etcray.protocol.status import encode_status
from etcray.supervisor.ray_metrics import samples
from etcray_storage.machine.alarms import SUPERSEDED
from etcray_storage.proto.rpc_pb2 import NOSPACE, AlarmRequest
from etcray_storage.protocol.commands import CommandKind
from tests.cli.test_status import run, wait_until_served, without_ray
from tests.examples.blocks import example
from tests.gateway.metrics.reading import read_page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.health.failures import FAILURES, JOBS, WITHOUT_SUPERVISOR, Cluster
from tests.manual.markdown import DOCS
from tests.transport.conftest import own_run_directory

__all__ = ["own_run_directory", "without_ray"]


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with ServedCluster(tmp_path_factory.mktemp("health"), 1) as cluster:
        wait_until_served(cluster)
        yield cluster


build_command = cache(typer.main.get_command)


@pytest.fixture(autouse=True)
def with_one_command(monkeypatch):
    """Building all commands for each call would take half of these tests' time."""
    monkeypatch.setattr("typer.testing._get_command", build_command)


@contextmanager
def alarm(served, kind):
    def propose(action):
        request = AlarmRequest(action=action, memberID=0 if kind == SUPERSEDED else 7)
        request.alarm = kind

        async def send():
            await served.server.dispatcher.propose(CommandKind.ALARM, request.SerializeToString(), None)

        if kind:
            served._run(send())

    propose(AlarmRequest.ACTIVATE)
    try:
        yield
    finally:
        propose(AlarmRequest.DEACTIVATE)


def names(conditions, *, needs_person=True):
    return " ".join(dict.fromkeys(one.name for one in conditions if one.needs_person == needs_person))


def identities(conditions):
    return [(one.name, one.severity, one.subject, one.host) for one in conditions]


def as_seen(content):
    return [(one["name"], one["severity"], one["subject"], one["host"]) for one in content]


def in_metrics(text):
    page = read_page(text)
    found = [dict(labels) for _, labels in page["etcray_condition"].samples]
    return as_seen(found), page["etcray_healthy"].value()


@pytest.mark.long(part="costly")
@pytest.mark.parametrize(
    "failure",
    FAILURES,
    ids=lambda one: f"{one.heading or 'job'}: {one.title}",
)
def test_every_output_says_the_same(failure, served, monkeypatch):
    cluster = Cluster(monkeypatch)
    failure.cause(cluster)
    cluster.run(failure.seconds)
    status = replace(cluster.status(), cluster_id=served.spec.cluster_id)
    conditions = status.conditions
    assert (names(conditions), names(conditions, needs_person=False)) == (failure.conditions, failure.info)
    assert all(one.since_ms and (one.advice or not one.needs_person) for one in conditions)
    assert failure.host is None or conditions[0].host == failure.host(cluster)
    assert status.ready == (failure.state == "is ready")
    assert status.healthy == (exit_code(failure, "healthy") == 0)

    connected = SimpleNamespace(status=lambda: status, close=lambda: None)
    monkeypatch.setattr("etcray.cluster.Cluster.connect", lambda *_: connected)
    check_command(failure, status)

    async def answer():
        return encode_status(status)

    monkeypatch.setattr(served.server.feed, "supervisor", SimpleNamespace(status=answer))
    with alarm(served, failure.alarm):
        code, text = served.get("/readyz?verbose")
    assert (code, re.findall(r"\[!\](\S+)", text)) == (failure.readyz, [one.name for one in conditions])
    wanted = identities(conditions)
    code, text = run(f"--endpoints={served.address}", "--json", "--require=healthy")
    assert (code, as_seen(json.loads(text)["conditions"])) == (exit_code(failure, "healthy"), wanted)
    for path in ("/metrics", "/metrics/conditions"):
        assert in_metrics(served.get(path)[1]) == (wanted, status.healthy)
    assert as_seen(json.loads(served.get("/metrics/conditions/json")[1])) == wanted
    console = json.loads(served.get("/cluster")[1])
    assert (as_seen(console["conditions"]), console["state"].startswith(failure.state)) == (wanted, True)
    with Client(served.address) as client:
        assert conditions_at(client) == conditions, "what `etcray top` shows"
    in_ray = [one.labels for one in samples(status, []) if one.metric == "etcray_condition"]
    assert [(name, severity, subject, host) for subject, host, name, severity, _ in in_ray] == wanted
    assert [labels[-1] for labels in in_ray] == [one.cause for one in conditions]
    assert as_seen(console["causes"]) == identities(diagnose(conditions).unexplained)


def exit_code(failure, required):
    if failure.fails == "serving":
        return 3
    is_unhealthy = bool(failure.conditions) or "Starting" in failure.info
    return 4 * (is_unhealthy if required == "healthy" else required in failure.fails.split())


def check_command(failure, status):
    code, text = run()
    headline, *lines = text.splitlines()
    assert (code, f") {failure.state}" in headline) == (exit_code(failure, ""), True)
    assert [line[:5] for line in lines[:2]] == ["cause", "next:"] or not failure.conditions
    assert "NoQuorum" not in failure.conditions or "; no leader" in headline
    diagnosis = diagnose(status.conditions).lines()
    assert lines[: len(diagnosis)] == diagnosis
    assert "; no leader" not in headline or not re.search(r"(?m)^\S+ +[0-9a-f]+ +leader ", text)
    for required in ("healthy", "healing", "backups"):
        assert run(f"--require={required}")[0] == exit_code(failure, required), required


def test_the_table_has_every_failure_of_the_manual():
    headings = re.findall(r"(?m)^##+ (.*)", (DOCS / "failures.md").read_text())
    assert {one.heading for one in FAILURES if one.heading} | {WITHOUT_SUPERVISOR} == set(headings)


def test_the_table_has_every_kind_and_every_job():
    in_table = {name for one in FAILURES for name in (*one.conditions.split(), *one.info.split())}
    elsewhere = {"SupervisorDown", "Unknown", "VersionsDiffer", "LauncherOutdated", "NoBackupsScheduled"}
    assert in_table | elsewhere == kinds.KINDS.keys()
    options = {option for group in JOBS for option in group.split()}
    assert {row.name for row in OPTIONS.values() if row.changeable} <= options <= OPTIONS.keys()
    assert set(JOBS.values()) <= in_table


@pytest.mark.parametrize(
    ("kind", "worst", "state", "readyz"),
    [
        (0, "SupervisorDown", "still serves", 200),
        (NOSPACE, "NoSpace", "refuses puts", 200),
        (SUPERSEDED, "Superseded", "is superseded, and refuses writes", 503),
    ],
)
def test_without_the_supervisor_the_outputs_agree_and_name_what_is_unknown(
    served, kind, worst, state, readyz
):
    with alarm(served, kind):
        code, text = run(f"--endpoints={served.address}", "--require=healthy")
        assert code == 4
        assert re.match(rf"cluster test {state} at .*\ncause: .* \({worst}\b", text)
        wanted = as_seen(json.loads(run(f"--endpoints={served.address}", "--json")[1])["conditions"])
        assert {worst, "SupervisorDown", "Unknown"} <= {name for name, *_ in wanted}
        assert in_metrics(served.get("/metrics")[1]) == (wanted, 0)
        assert (served.get("/readyz")[0], served.get("/health")[0]) == (readyz, 503 if kind else 200)


def test_top_names_the_conditions_before_its_query_fails(served):
    done = CliRunner().invoke(app, ["top", "--once", f"--endpoints={served.address}"])
    assert (done.exit_code != 0, done.stderr.startswith("warning: SupervisorDown")) == (True, True)


@pytest.mark.skipif(shutil.which("promtool") is None, reason="no promtool is installed")
def test_the_alert_rules_fire_for_each_condition_that_needs_a_person(tmp_path):
    (tmp_path / "rules.yml").write_text(example("monitoring.md", "EtcrayCritical"))
    page = Page()
    add_conditions(page, [kind.found(subject="s", host="h") for kind in kinds.KINDS.values()])
    series = re.findall(r"(?m)^(etcray_condition\{.*\}) 1$", page.encode().decode())

    def case(series, values, **alerts):
        return {
            "interval": "1m",
            "input_series": [{"series": one, "values": values} for one in series],
            "alert_rule_test": [
                {"eval_time": "6m", "alertname": name, "exp_alerts": [{"exp_labels": one} for one in found]}
                for name, found in alerts.items()
            ],
        }

    def of(severity):
        found = [kind.name for kind in kinds.KINDS.values() if kind.severity == severity]
        return [{"name": name, "subject": "s", "host": "h"} for name in found]

    page = Page()
    outage = [kinds.HOST_DOWN, kinds.MEMBER_DOWN, kinds.NO_QUORUM, kinds.NO_GATEWAY, kinds.HISTORY_DOWN]
    add_conditions(page, explain(kind.found(subject="s", host="h") for kind in outage))
    of_outage = re.findall(r"(?m)^(etcray_condition\{.*\}) 1$", page.encode().decode())
    up = ['up{job="etcray-conditions",cluster="c"}']
    cases = [
        case(
            series + up,
            "1x9",
            EtcrayCritical=of("critical"),
            EtcrayWarning=of("warning"),
            EtcrayUnreachable=[],
        ),
        case(
            of_outage,
            "1x9",
            EtcrayCritical=[{"name": "NoQuorum", "subject": "s", "host": "h"}],
            EtcrayWarning=[{"name": "HostDown", "subject": "s", "host": "h"}],
        ),
        case(up, "0x9", EtcrayUnreachable=[{"cluster": "c"}], EtcrayCritical=[]),
        case([], "", EtcrayUnreachable=[{"job": "etcray-conditions"}]),
    ]
    queues = [
        QueueCounts(name, {"ready": 0, "delayed": 0, "active": 0, "dead": 0, state: 1}, False, 0, consumers)
        for state in ("ready", "delayed", "active", "dead")
        for name, consumers in ((state, 0), (f"served {state}", 1))
    ]
    for has_more in (False, True):
        page = Page()
        add_queues(page, queues, has_more)
        samples = re.findall(r"(?m)^(etcray_.*) (\d+)$", page.encode().decode())
        of_queues = case(
            [],
            "",
            EtcrayDeadLetters=[{"queue": "dead"}, {"queue": "served dead"}],
            EtcrayBacklogWithoutConsumers=[{"queue": "ready"}, {"queue": "active"}],
            EtcrayQueuesUnwatched=[{}] * has_more,
        )
        cases.append(of_queues | {"input_series": [{"series": s, "values": f"{n}x9"} for s, n in samples]})
    cases.append(
        case(['up{job="etcray-queues",cluster="c"}'], "0x9", EtcrayQueuesUnwatched=[{"cluster": "c"}])
    )
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": cases}))
    command = ["promtool", "test", "rules", "test.yml"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
