"""The table function `change_log`, and `etcray log` with a range or a filter."""

from __future__ import annotations

import json
import shlex
import time
from datetime import UTC, datetime
from random import Random
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from etcray.cli.history import change_log
from etcray.cli.history.erase import make_request
from etcray.cli.history.moments import parse_range
from etcray.cli.history.sql import QueryOptions
from etcray.cli.main import app
from etcray.config.restore_options import BackupMoment
from etcray.errors import OptionsError
from etcray.history.maintenance.erasing import erase_directory
from etcray_storage.lineage import DROPPED_VALUE
from etcray_storage.query.changes import search
from tests.addons.postgres.serving import serving
from tests.examples.blocks import example, examples
from tests.history.copied import at, copy_of
from tests.history.model import Model, ask, open_store, table_of
from tests.manual.markdown import DOCS


def stored(kind, name, manager, second, namespace="shop", **rest):
    owned = {
        "manager": manager,
        "operation": "Update",
        "time": f"2026-03-02T12:00:{second:02}Z",
        "fieldsV1": {},
    }
    metadata = {"name": name, "namespace": namespace, "uid": "1", "managedFields": [owned]}
    value = json.dumps({"apiVersion": "v1", "kind": kind, "metadata": metadata, **rest})
    return {f"/registry/{kind.lower()}s/{namespace}/{name}".encode(): value.encode()}


def web(manager, second, replicas, *variables, ready=2):
    env = [{"name": name, "value": "1"} for name in (*variables, "MODE")]
    spec = {"replicas": replicas, "template": {"spec": {"containers": [{"name": "web", "env": env}]}}}
    return stored("Deployment", "web", manager, second, spec=spec, status={"readyReplicas": ready})


def settings(manager, second, size):
    return stored("ConfigMap", "settings", manager, second, data={"app.conf": f"port = 80\npool = {size}\n"})


SECRET = {b"/registry/secrets/shop/db": DROPPED_VALUE}
INCIDENT = [
    web("helm", 0, 2),  # revision 2, at 12:02
    settings("helm", 0, 50),
    SECRET,
    {b"/jobs/17": b'{"state": "queued"}'},
    web("cost-saver", 1, 0),  # 6
    stored("Event", "web.1", "kube-controller-manager", 1),
    web("kube-controller-manager", 2, 0, ready=0),
    settings("kubectl-edit", 3, 5),
    stored("Lease", "leader", "operator", 4),  # 10
    SECRET,
    web("helm", 5, 0, "DEBUG", ready=0),
    stored("ConfigMap", "settings", "helm", 6, namespace="billing"),
    {b"/jobs/17": b'{"state": "done"}'},  # 14
    dict.fromkeys(settings("", 0, 0)),
]


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    store = copy_of(tmp_path_factory.mktemp("incident"), INCIDENT, outages=[range(11, 13)])
    yield store
    store.close()


def entries(store, arguments="", **options):
    """The revisions of the changes, the names of the notes, and the hidden counts."""
    rows = table_of(ask(store, f"FROM change_log({arguments})", **options)).to_pylist()
    shown = [row["mod_revision"] if row["entry"] == "change" else row["entry"] for row in rows]
    return [one for one in shown if one != "hidden"], {
        row["category"]: row["changes"] for row in rows if row["changes"]
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "shown", "hidden"),
    [
        ("5, 10", [6, 9], {"events": 1, "leases": 1, "status": 1}),
        ("5, 10, \"show\" := 'events, status'", [6, 7, 8, 9], {"leases": 1}),
        ("kinds := 'Event,leases'", [7, 10], {}),
        ("namespaces := 'billing'", [13], {}),
        ("prefix := '/jobs/'", [5, 14], {}),
        ("one_key := '/jobs/1'", [], {}),
        ("12, managers := 'helm'", [13], {"no_manager": 2}),
        ("9, kinds := '!deployments', managers := '!helm'", ["late", 11, 14, 15], {"leases": 1}),
        ("12, namespaces := '!shop'", [13, 14], {}),
        ("12, newest := 1", [15], {"earlier": 2}),
        (f"'{at(10.5)}', '{at(11.5)}'", ["late", 11, 12], {}),
        (f"'{at(10.5)}', '{at(11.5)}', kinds := 'ConfigMap'", [], {}),
    ],
)
def test_filters_select_changes_and_count_what_they_hide(store, arguments, shown, hidden):
    assert entries(store, arguments) == (shown, hidden)


@pytest.mark.slow
def test_endpoints_are_hidden_only_if_a_controller_wrote_them(tmp_path):
    managers = ("kube-controller-manager", "kubectl-edit", "kube-controller-manager")
    changes = [stored("Endpoints", "web", one, n, subsets=[n]) for n, one in enumerate(managers)]
    changes += [
        stored("EndpointSlice", "web", "k3s", 0),
        {b"compact_rev_key": b"1"},
        dict.fromkeys(changes[0]),
    ]
    store = copy_of(tmp_path, changes)
    assert entries(store) == ([3, 7], {"endpoints": 3, "status": 1})
    assert entries(store, "\"show\" := 'endpoints,status'") == ([2, 3, 4, 5, 6, 7], {})
    assert entries(store, "kinds := 'ep'") == ([2, 3, 4, 7], {})
    assert entries(store, "one_key := 'compact_rev_key'") == ([6], {})
    store.close()


@pytest.mark.slow
def test_a_user_sees_and_counts_only_permitted_keys(store):
    assert entries(store, readable=[(b"/jobs/", b"/jobs0")]) == ([5, 14], {})


@pytest.mark.slow
def test_changes_beyond_the_limit_are_counted(store, monkeypatch):
    monkeypatch.setattr(search, "SHOWN_BY_DEFAULT", 2)
    assert entries(store, "12") == ([14, 15], {"earlier": 1})
    monkeypatch.setattr(search, "RESULT_BYTES_MAX", 1)
    assert entries(store, "12") == ([15], {"earlier": 2})


@pytest.mark.slow
def test_every_change_in_a_range_of_times_is_shown_or_a_gap_is_marked(tmp_path):
    rng, gap, outages = Random(5), range(15, 20), [range(6, 9), range(15, 23)]
    store = copy_of(tmp_path, [{b"%d" % (n % 3): b"%d" % n} for n in range(2, 30)], outages, gap)
    for _ in range(8):
        first, last = sorted(minute + 0.25 for minute in rng.sample(range(30), 2))
        shown, _ = entries(store, f"'{at(first)}', '{at(last)}'")
        true = {number for number in range(2, 30) if first <= number <= last}
        revisions = [one for one in shown if isinstance(one, int)]
        assert revisions == sorted(revisions)
        assert true - set(gap) <= set(revisions) <= true.union(*outages)
        assert ("gap" in shown) == (first < 22.5 and last > 14)
        assert ("late" in shown) == any(one in outage for one in revisions for outage in outages)
    assert entries(store, "13, 21")[0] == [14, "gap", "late", 18, 19, 20, 21]
    store.close()


@pytest.mark.slow
def test_the_keys_of_the_first_copy_are_no_changes(tmp_path):
    store = copy_of(tmp_path, [{b"%d" % (n % 3): b"%d" % n} for n in range(2, 10)], gap=range(2, 7))
    assert entries(store) == (["gap", 7, 8, 9], {"initial": 2})
    assert entries(store, f"'{at(7.5)}'") == ([8, 9], {})
    store.close()


@pytest.mark.slow
def test_changes_from_a_wrong_clock_are_shown_where_they_may_have_been(tmp_path):
    model, store, hour_ms = Model(), open_store(tmp_path), 3_600_000
    for pause_ms in (0, 60_000, 9 * hour_ms, 60_000 - 9 * hour_ms, 60_000):
        model.change({b"a": b"%d" % pause_ms}, pause_ms=pause_ms)
    store.append(model.batch(1, model.revision))
    shown, _ = entries(store, "'1970-01-01 00:01:20+00', '1970-01-01 00:01:40+00'")
    assert shown[0] == "clock"
    assert 4 in shown
    store.close()


@pytest.fixture(scope="module")
def run(store):
    with serving(store) as port:

        def run(*arguments, zone="UTC"):
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("TZ", zone)
                time.tzset()
                result = CliRunner().invoke(app, [*arguments, f"--endpoints={port.gateway.address}"])
            time.tzset()
            return result

        yield run


@pytest.mark.slow
def test_the_manual_shows_what_its_commands_print(run):
    page = (DOCS / "what-changed.md").read_text() + (DOCS / "kubernetes-history.md").read_text()
    of_kubernetes = example("kubernetes-history.md", "--namespace shop")
    for command in (*examples("what-changed.md", "sh"), of_kubernetes):
        result = run(*shlex.split(command, comments=True)[1:])
        assert f"{command}```\n\n```text\n{result.output}```" in page, result.output
    for query in examples("what-changed.md", "sql"):
        assert "cost-saver" in run("sql", query).stdout


@pytest.mark.slow
def test_json_has_the_entries_and_the_counts(run):
    found = json.loads(run("log", "--since=9", "--until=11", "--json").stdout)
    late, secret = found["entries"]
    assert (found["hidden"], late["entry"]) == ({"leases": 1}, "late")
    assert found["warnings"] == [late["note"]]
    assert (secret["key"], secret["kind"], secret["fields"]) == ("/registry/secrets/shop/db", "Secret", [])
    assert '"port = 80' in run("log", "--since=14", "--values").stdout


@pytest.mark.parametrize("options", ["--show=pods", "--since=soon", "--since=9 --until=3", "-f --until=3"])
def test_bad_options_are_refused(options):
    assert isinstance(CliRunner().invoke(app, ["log", *options.split()]).exception, OptionsError)


@pytest.mark.parametrize(
    ("since", "until", "expected"),
    [
        ("14:00", "14:10", ("02 14:00", "02 14:10")),
        ("23:50", "0:10", ("01 23:50", "02 00:10")),
        ("2026-02-27 09:00", "9:30", ("27 09:00", "27 09:30")),
        ("1h30m", "5m", ("02 12:35", "02 14:00")),
    ],
)
def test_a_time_of_day_is_the_latest_one_that_gives_a_range(since, until, expected):
    found = parse_range(since, until, datetime(2026, 3, 2, 14, 5))
    assert tuple(one.strftime("%d %H:%M") for one in found) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        *((text, "02 13:55") for text in ("10 minutes ago", "10min", "10m", "now - 600 seconds")),
        *((text, "02 12:13") for text in ("12:13Z", "12:13 UTC", "2026-03-02 12:13 utc", "7:13-05:00")),
        ("now", "02 14:05"),
        ("now-1h", "02 13:05"),
        ("1 day 2 hours ago", "01 12:05"),
        ("23:00Z", "01 23:00"),
    ],
)
def test_usual_spellings_of_times_are_accepted(text, expected):
    since, _ = parse_range(text, None, datetime(2026, 3, 2, 14, 5, tzinfo=UTC))
    assert since.astimezone(UTC).strftime("%d %H:%M") == expected


def test_erasing_and_restoring_take_the_same_times_and_no_other_numbers(tmp_path):
    text = "1970-01-01 00:01 UTC"
    assert make_request("k", False, text).before_ms == BackupMoment("", text).check().time_ms == 60_000
    assert "1213 is no revision" in erase_directory(make_request("k", False, "1213"), tmp_path, "1").problem


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--kind=deploymnet", "no kind 'deploymnet'; the nearest: Deployment"),
        ("--namespace=shpo", "no namespace 'shpo'; the nearest: shop"),
        ("--manager=kubectl", "no manager 'kubectl'; the nearest: kubectl-edit"),
        ("deploy/wbe", "no object 'deploy/wbe'; the nearest: deploy/web"),
        ("--since=1213", "1213 is no revision: the newest is 15"),
    ],
)
def test_a_filter_that_can_match_nothing_fails(run, options, message):
    error = run("log", options).exception
    assert isinstance(error, OptionsError)
    assert message in str(error)


@pytest.mark.slow
def test_a_mistyped_kind_of_an_object_gets_the_nearest(run):
    assert "no kind 'deploymnet'; the nearest: Deployment" in run("log", "deploymnet/web").output


@pytest.mark.slow
def test_an_output_has_one_time_zone(run):
    output = run("log", "deployment/web", "--since=2026-03-02 12:11Z", zone="Asia/Kolkata").output
    assert (output.count("2026-03-02"), output.count("+05:30")) == (4, 4)
    assert "times are in Asia/Kolkata" in output


@pytest.mark.slow
def test_the_command_joins_the_steps_of_a_search_and_shows_its_progress(store, monkeypatch, capsys):
    def sql(_, arguments, **options):
        rows = table_of(ask(store, "FROM change_log(5, resume := ?)", arguments["resume"]))
        return SimpleNamespace(arrow=lambda: rows, revision=15, warning="behind", lineage=None)

    whole = change_log.search(SimpleNamespace(sql=sql), {}, QueryOptions(False, 1, 1))
    monkeypatch.setattr(search, "STEP_SECONDS", 0)
    monkeypatch.setattr(search, "BATCH_ROWS_MAX", 1)
    joined = change_log.search(SimpleNamespace(sql=sql), {}, QueryOptions(False, 1, 1))
    assert (joined.entries(), joined.counts, joined.warnings) == (whole.entries(), whole.counts, ["behind"])
    assert "searched back to revision 12: 4 changes so far" in capsys.readouterr().err
