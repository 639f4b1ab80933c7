"""`etcray up` takes what etcd takes: flags, the environment, a configuration file."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest
from typer.testing import CliRunner

from etcray.cli.cluster.up_options import launch_options
from etcray.cli.main import app
from etcray.config import sources
from etcray.config.options import LaunchOptions
from etcray.config.sources import ALIASES, NAMES
from etcray.errors import OptionsError
from etcray.launching.nodes import environments
from tests.cli.parsing import parse


def options(*arguments: str) -> LaunchOptions:
    """As `up` gets them."""
    return launch_options(parse("up", *arguments))


def test_the_nearest_word_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "etcd.yaml"
    file.write_text(
        "heartbeat-interval: 20\nelection-timeout: 2000\nname: filed\nquota-backend-bytes: 8589934592\n"
    )
    monkeypatch.setenv("ETCD_HEARTBEAT_INTERVAL", "30")
    monkeypatch.setenv("ETCD_ELECTION_TIMEOUT", "3000")
    monkeypatch.setenv("ETCRAY_ELECTION_TIMEOUT", "4000")
    found = options("--config-file", str(file), "--heartbeat-interval=50")
    assert (found.heartbeat_interval, found.election_timeout) == (50, 4000)
    assert (found.name, found.quota_backend_bytes) == ("filed", 8 << 30)
    monkeypatch.setenv("ETCRAY_CONFIG_FILE", str(file))
    assert options().name == "filed"


def test_options_that_are_switches_or_lists_can_be_said_anywhere(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCRAY_HISTORY", "false")
    monkeypatch.setenv("ETCRAY_TUNE", "appends_in_flight=3,append_bytes=9")
    found = options()
    assert found.history is False
    assert found.tune == {"appends_in_flight": 3, "append_bytes": 9}
    assert options("--history").history is True


def test_an_option_whose_parameter_has_another_name_is_heard(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "etcd.yaml"
    file.write_text("history-retention-bytes: 500M\n")
    monkeypatch.setenv("ETCRAY_HISTORY_RETENTION_AGE", "7d")
    found = options("--config-file", str(file))
    assert (found.history_retention_seconds, found.history_retention_bytes) == (7 * 86_400, 500 << 20)


def test_etcds_own_flags_are_understood_or_named(capsys: pytest.CaptureFixture[str]) -> None:
    found = options(
        "--listen-client-urls",
        "http://[::1]:2379",
        "--initial-cluster=a=http://127.0.0.1:2380",
        "--experimental-enable-lease-checkpoint",
        "--snapshot-count",
        "100",
        "--cors",
        "*",
        "--name",
        "jobs",
    )
    assert (found.listen, found.name) == ("[::1]:2379", "jobs")
    told = capsys.readouterr().err
    assert told.count("\n") == 1
    assert "--initial-cluster" in told
    assert "--snapshot-count" in told
    assert "cors" not in told
    assert found.client_auth.cors == "*"


def test_a_launch_in_the_background_gets_the_same_words(monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[list[str]] = []
    monkeypatch.setattr(
        "etcray.cli.cluster.up.run_detached",
        lambda options, as_json, words: told.append([options.name, *words]),
    )
    words = ["--name", "jobs", "--no-history", "--tune=append_bytes=9", "--auto-tls", "--at-revision", "3"]
    words += ["--from-backup", "saved", "--listen-client-urls=http://127.0.0.1:1"]
    done = CliRunner().invoke(app, ["up", "--detach", *words, "--json"], catch_exceptions=False)
    assert (done.exit_code, told) == (0, [["jobs", *words]])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--enable-v2"], "only the v3 API"),
        (["--enable-grpc-gateway=false"], "cannot be disabled"),
        (["--max-concurrent-streams", "10"], "is fixed"),
        (["--proxy=on"], "no v2 proxy"),
        (["--initial-cluster=a=http://a:2380,b=http://b:2380"], "separate clusters"),
        (["--discovery-srv=example.com"], "separate clusters"),
        (["--max-txn-ops"], "needs a value"),
        (["--auto-tls=perhaps"], "--auto-tls: 'perhaps' is not true or false"),
        (["--host-whitelist=a.example"], "does not filter requests by host"),
        (["--listen-client-urls=127.0.0.1"], "http://HOST:PORT"),
        (["--force-new-cluster"], "etcray recover"),
    ],
)
def test_what_must_not_be_passed_over_is_refused(arguments: list[str], message: str) -> None:
    with pytest.raises(OptionsError, match=message):
        options(*arguments)
    assert options("--peer-client-cert-auth=false").name == "default"


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"heartbeat-intervall: 20\n", "did you mean heartbeat-interval"),
        (b"a: [1, 2\n", "not valid YAML"),
        (b"name: jobs\n\tlisten: :2380\n", r"not valid YAML: line 2: found character '\\t'"),
        ("name:\u00a0jobs\nlisten: :2380\n".encode(), "line 1 has a no-break space"),
        (b"just words\n", "one option per line"),
        (b"\xff\xfe\x00", "not valid UTF-8"),
        (b"heartbeat-interval: 1:30\n", "'1:30' is not a whole number"),
        (None, "No such file"),
    ],
)
def test_a_bad_file_is_refused_with_what_is_wrong(
    tmp_path: Path, content: bytes | None, message: str
) -> None:
    file = tmp_path / "etcd.yaml"
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(OptionsError, match=message):
        options(f"--config-file={file}")


@pytest.mark.slow
def test_no_two_spellings_of_an_option_lose_a_value(tmp_path: Path) -> None:
    file = tmp_path / "etcd.yaml"
    values = ("http://127.0.0.1:1", "http://127.0.0.1:2")
    spellings = ["%s: %s", "experimental-%s: %s", "client-transport-security: {%s: %s}", "<<: {%s: %s}"]
    for name, spelling in product(NAMES, spellings):
        file.write_text(f"{ALIASES.get(name, name)}: {values[0]}\n{spelling % (name, values[1])}\n")
        with pytest.raises(OptionsError, match=f"{name}'.* (has two values|are the same option)"):
            sources._from_file(str(file))


def test_a_repetition_that_loses_nothing_is_accepted(tmp_path: Path) -> None:
    file = tmp_path / "etcd.yaml"
    file.write_text("name: a\nname: a\nlisten: 127.0.0.1:5\nlisten-client-urls: ''\nexperimental-name:\n")
    found = options("--config-file", str(file))
    assert (found.name, found.listen) == ("a", "127.0.0.1:5")


def test_a_runtime_environment_loses_no_value(tmp_path: Path) -> None:
    file = tmp_path / "environment.yaml"
    file.write_text("env_vars:\n  A: x\n  A: y\n")
    for value in (str(file), '{"env_vars": {"A": "x", "A": "y"}}'):
        with pytest.raises(OptionsError, match="'A' has two values"):
            environments.parse(value)


def test_etcds_sample_file_as_people_save_it(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "etcd.conf.yml"
    sample = """# This is the configuration file for the server.
name: 'jobs'
data-dir:
listen-client-urls: http://localhost:2379
advertise-client-urls: http://localhost:2379
initial-cluster-token: 'etcd-cluster'
pre-vote: true
client-transport-security:
  cert-file:
  client-cert-auth: false
auto-compaction-mode: periodic
auto-compaction-retention: "1"
"""
    for text in (sample, "\ufeff" + sample, sample.replace("\n", "\r\n")):
        file.write_text(text, newline="")
        found = options("--config-file", str(file))
        assert (found.name, found.listen, found.data_dir) == (
            "jobs",
            "localhost:2379",
            "./etcray-data",
        )
        assert found.auto_compaction_retention == "1"
    assert "pre-vote" in capsys.readouterr().err
