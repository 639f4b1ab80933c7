"""Flags, variables, the file, `Cluster.launch` and `etcray config` all follow the table of options."""

from __future__ import annotations

import inspect
from pathlib import Path

import msgspec
import pytest
from typer.testing import CliRunner

from etcray import Cluster
from etcray.cli.client_options import ClientOptions
from etcray.cli.cluster.config_commands import parse_settings
from etcray.cli.main import app
from etcray.config.option_table import OPTIONS, UNSET, BackupOptions, options_from, value_of
from etcray.config.option_types import SWITCH
from etcray.config.options import LaunchOptions, check_options, in_force, notes
from etcray.config.settings import changed, settings_of
from etcray.config.sources import variable_of
from etcray.errors import OptionsError
from etcray.launching import launch
from etcray.launching.launch import checked
from etcray.launching.preparation import preflight
from etcray.protocol.spec import Upkeep
from etcray.runtime import state_file
from etcray_storage.protocol import versions
from tests.cli.parsing import parse
from tests.config.test_configuration import options

SAMPLES = {"DURATION": "90s", "FIRST-LAST": "2380-2389", "NAME=VALUE": "append_bytes=9"}
SAMPLES |= {"PREFIX=SIZE": "/a/=1M", "PREFIX=AGE": "/a/=1d"}
SAMPLES |= {
    metavar: metavar[1:-1].split("|")[-1]
    for row in OPTIONS.values()
    if (metavar := row.type.metavar or "").endswith("]")
}
STORED = {
    "replicas": "2",
    "replace-after": "90s",
    "members-on": "a,b",
    "listen": "127.0.0.1:4001",
    "gateways": "2",
    "advertise-client-urls": "http://db.example:1",
    "listen-client-http-urls": "http://127.0.0.1:4011",
    "listen-metrics-urls": "http://127.0.0.1:4021",
    "listen-sql": "127.0.0.1:4031",
    "max-txn-ops": "1000",
    "max-request-bytes": "10M",
    "watch-progress-notify-interval": "250ms",
    "transport": "direct",
    "transport-ports": "2380-2389",
    "quota-backend-bytes": "8G",
    "history": "false",
}


def start(directory: Path, chosen=UNSET):
    """The spec of a launch, stored and read again."""
    directory = directory / chosen.name
    directory.mkdir(exist_ok=True)
    check_options(chosen)
    stored, new = checked(chosen, directory)
    state_file.save(directory, in_force(stored or new, chosen, directory))
    return state_file.load(directory, chosen.name)


@pytest.mark.slow
@pytest.mark.parametrize("row", OPTIONS.values(), ids=OPTIONS)
def test_every_source_gives_an_option_the_same_value(row, tmp_path, monkeypatch):
    text = "true" if row.type is SWITCH else SAMPLES.get(row.type.metavar, "7")
    wanted = value_of(options_from({row.keyword: text}), row)
    assert wanted != value_of(UNSET, row)
    assert row.keyword in inspect.signature(Cluster.launch).parameters
    assert value_of(options_from({row.keyword: wanted}), row) == wanted
    assert value_of(options(f"--{row.name}={text}"), row) == wanted
    (tmp_path / "etcd.yaml").write_text(f"{row.name}: {text}\n")
    assert value_of(options(f"--config-file={tmp_path}/etcd.yaml"), row) == wanted
    monkeypatch.setenv(variable_of(row.name), text)
    assert value_of(options(), row) == wanted


def test_the_defaults_are_those_of_a_new_cluster_and_stored_means_stored(tmp_path):
    plain = settings_of(start(tmp_path))
    assert {name: OPTIONS[name].default for name in plain if name != "auto-tls"} | {
        "auto-tls": "false"
    } == plain
    full = settings_of(start(tmp_path, options("--auto-tls", f"--backup-dir={tmp_path}")))
    assert full.keys() == {row.name for row in OPTIONS.values() if row.stored}
    for name in ("backup-every", "backup-keep", "tls-min-version"):
        assert full[name] == OPTIONS[name].default


def test_a_plain_start_keeps_what_was_stored_until_it_is_reset(tmp_path):
    start(tmp_path, options(*(f"--{name}={value}" for name, value in STORED.items())))
    again = start(tmp_path)
    assert STORED.items() <= settings_of(again).items()
    assert (again.history, again.transport_ports) == (None, (2380, 2389))
    shown = CliRunner().invoke(app, ["config", "show", f"--data-dir={tmp_path}"]).stdout
    lines = [line.split() for line in shown.splitlines()]
    assert all([f"--{name}", value, "stored"] in lines for name, value in STORED.items())
    with pytest.raises(OptionsError, match="--no-history"):
        start(tmp_path, options("--audit=1G"))

    resets = ("--listen=auto", "--gateways=auto", "--transport-ports=off", "--listen-metrics-urls=off")
    reset = start(tmp_path, options(*resets, "--history"))
    api = reset.client_api
    assert (api.listen, api.gateways, api.listen_metrics_urls, reset.transport_ports) == ("", None, "", None)
    assert api.advertise_client_urls == "", "it led to the old address"
    assert reset.history is not None


def test_ports_of_the_other_transport_get_a_warning(tmp_path):
    for transport, count in (("ray", 1), ("direct", 0)):
        chosen = options("--transport-ports=2380", f"--transport={transport}")
        assert len([line for line in notes(start(tmp_path, chosen), chosen) if "no effect" in line]) == count


def test_launch_takes_python_values_and_groups():
    chosen = options_from(
        {
            "backup_keep": 3,
            "backups": BackupOptions("d", 60),
            "data_dir": Path("p"),
            "transport_ports": (1, 2),
        }
    )
    assert (chosen.backups, chosen.data_dir, chosen.transport_ports) == (
        BackupOptions("d", 60, 3),
        "p",
        (1, 2),
    )
    assert options_from({"history_retention_seconds": 60}) == options_from({"history_retention_age": "1m"})
    with pytest.raises(TypeError, match="did you mean max_txn_ops"):
        Cluster.launch(max_txn_op=5)


@pytest.mark.parametrize(
    ("keywords", "message"),
    [
        ({"max_txn_ops": 1.5}, "max_txn_ops: '1.5' is not a whole number"),
        ({"max_txn_ops": True}, "max_txn_ops: 'True' is not a whole number"),
        ({"max_txn_ops": 0}, "max_txn_ops must be from 2 to"),
        ({"max_request_bytes": "1G"}, "max_request_bytes must be from 1K to 10M"),
        ({"watch_progress_notify_interval": "1ms"}, "must be from 100ms to 1d"),
        ({"transport_ports": "9-8"}, "not a range of ports"),
        ({"at_revision": 5}, "need from_backup"),
    ],
)
def test_launch_refuses_bad_values_by_their_keyword(keywords, message, tmp_path):
    with pytest.raises(OptionsError, match=message):
        Cluster.launch(data_dir=tmp_path, **keywords)


def test_config_set_changes_what_it_is_given_and_no_more(tmp_path):
    spec = start(tmp_path, options("--auto-compaction-mode=revision", "--auto-compaction-retention=9"))
    words = [
        "auto-compaction-retention=5000",
        "--quota-backend-bytes",
        "-1",
        "history-retention-age",
        "1h30m",
    ]
    words += ["quota-prefix=/a/=1M", "quota-prefix=/b/=2M"]
    differing = settings_of(changed(spec, parse_settings(words))).items() - settings_of(spec).items()
    assert dict(differing) == {
        "auto-compaction-retention": "5000",
        "quota-backend-bytes": "off",
        "history-retention-age": "90m",
        "quota-prefix": "/a/=1M,/b/=2M",
    }


@pytest.mark.parametrize(
    ("word", "message"),
    [
        ("listen=:1", "cannot be changed at run time"),
        ("quota=1G", "is not an option"),
        ("quota-backend-bytes", "needs a value"),
        ("quota-backend-bytes=1M", "at least 16M"),
        ("backup-dir=d", "--no-history"),
    ],
)
def test_config_set_refuses(word, message, tmp_path):
    with pytest.raises(OptionsError, match=message):
        changed(start(tmp_path, options("--no-history")), parse_settings([word]))


def test_the_cluster_version_only_rises(tmp_path):
    spec = start(tmp_path)
    for version, message in ((versions.FLOOR, "cannot be lowered"), (99, "must be .*, not 99$")):
        with pytest.raises(OptionsError, match=message):
            changed(spec, parse_settings([f"cluster-version={version}"]))


def test_an_earlier_cluster_version_is_held_until_the_newest_is_set(tmp_path):
    held = start(tmp_path, options(f"--cluster-version={versions.FLOOR}"))
    assert (held.upkeep.cluster_version, held.upkeep.is_version_held) == (versions.FLOOR, True)
    assert not list(notes(held, LaunchOptions()))
    raised = changed(held, parse_settings([f"cluster-version={versions.NEWEST}"]))
    assert (raised.upkeep.cluster_version, raised.upkeep.is_version_held) == (versions.NEWEST, False)
    (warning,) = notes(changed(held, parse_settings(["hold-cluster-version=false"])), LaunchOptions())
    assert f"rises from 10 to {versions.NEWEST} once all actors run this release. That ends" in warning


def test_a_cluster_version_below_the_floor_is_refused_with_the_remedy(tmp_path):
    remedy = "not 9. Leave the option out: a start raises an older cluster"
    with pytest.raises(OptionsError, match=remedy):
        check_options(options("--cluster-version=9"))
    with pytest.raises(OptionsError, match=remedy):
        changed(start(tmp_path), parse_settings(["cluster-version=9"]))


@pytest.mark.parametrize("is_held", [False, True])
def test_the_start_of_an_old_cluster_warns_that_it_ends_a_rollback(tmp_path, is_held):
    spec = start(tmp_path)
    old = msgspec.structs.replace(spec, upkeep=Upkeep(cluster_version=7, is_version_held=is_held))
    assert not list(notes(spec, LaunchOptions()))
    assert "rises from 7 to 10, even if it is held. That ends" in next(notes(old, LaunchOptions()))


@pytest.mark.parametrize(("text", "seconds"), [("5s", 5), ("250ms", 0.25), ("1m30s", 90), ("2.5", 2.5)])
def test_client_commands_take_go_durations(text, seconds):
    assert ClientOptions.out_of(parse("get", f"--command-timeout={text}", "key")).command_timeout == seconds


def test_without_any_option_the_gateway_is_at_etcds_address(tmp_path, monkeypatch):
    monkeypatch.setattr(preflight.gateways, "check_ports", lambda gateways, api: None)
    new = in_force(launch.checked(LaunchOptions(), tmp_path)[1], LaunchOptions(), tmp_path)
    assert [gateway.endpoint for gateway in preflight.with_gateways(new, []).gateways] == ["127.0.0.1:2379"]


def test_a_pickle_keeps_the_place_of_a_removed_option():
    values = LaunchOptions(cluster_version=10, quota_backend_bytes=7).__getstate__()
    assert values[values.index(10) :][:3] == [10, None, 7]
