"""`up`, `config set` and `config show` merge options with the stored settings in the same way."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from typer.testing import CliRunner

from etcray import Cluster
from etcray.cli.main import app
from etcray.config.option_table import BLANK_SPEC, OPTIONS, LaunchOptions, options_from
from etcray.config.options import check_cluster_version, check_options, merged
from etcray.config.settings import changed, encode_changes, settings_of
from etcray.errors import OptionsError
from etcray.protocol.spec import ClusterSpec, compose_members, decode_spec, encode_spec
from etcray.support.quantities import with_fields
from etcray_storage.protocol import versions
from tests.config.test_configuration import options as options_of_up
from tests.config.test_option_table import start

DIRECTORY = Path("/data/a")
BY_METAVAR = {
    None: ("true", "false"),
    "N": ("2", "3"),
    "BYTES": ("64M", "1G", "8M"),
    "DURATION": ("90s", "1h"),
    "FILE": ("/a.pem", "/b.pem"),
    "MILLISECONDS": ("50", "400", "3000"),
    "HOST:PORT,...": ("127.0.0.1:4001", "127.0.0.1:4101"),
    "URL,...": ("http://127.0.0.1:4201", "http://127.0.0.1:4301"),
    "FIRST-LAST": ("2380-2389",),
    "NAME=VALUE": ("append_bytes=9",),
    "PREFIX=SIZE": ("/a/=1M",),
    "PREFIX=AGE": ("/a/=1d", "/a/b/=forever"),
}
BY_NAME = {
    "auto-compaction-retention": ("0", "5000", "90m"),
    "auth-token": ("simple", "jwt,sign-method=HS256,priv-key=/key"),
    "backup-dir": ("/backups", "/other"),
    "cipher-suites": ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",),
    "cluster-version": (str(versions.FLOOR), str(versions.NEWEST)),
}
STORED = [row for row in OPTIONS.values() if row.stored and row.name != "nodes"]
TLS = {row.name for row in STORED if row.path[0] == "client_tls"}
BACKUPS = {row.name for row in STORED if row.path[0] == "backups"}
ALSO_CHANGES = {
    "listen": {"advertise-client-urls"},
    "heartbeat-interval": {"election-timeout"},
    "trusted-ca-file": {"client-cert-auth"},
    "auto-tls": TLS,
    "cert-file": TLS,
    "backup-dir": BACKUPS,
    "cluster-version": {"hold-cluster-version"},
}
"""The only options that may change other settings."""


def values_of(name: str) -> tuple[str, ...]:
    kind = OPTIONS[name].type
    choices = kind.metavar[1:-1].split("|") if (kind.metavar or "").startswith("[") else ("7", "9")
    return (*BY_NAME.get(name, BY_METAVAR.get(kind.metavar, choices)), *filter(None, [kind.reset]))


def applied(spec: ClusterSpec, *pairs: tuple[str, str]) -> ClusterSpec:
    options = options_from({OPTIONS[name].keyword: value for name, value in pairs})
    check_options(options)
    check_cluster_version(options, spec)
    return decode_spec(encode_spec(merged(spec, options, DIRECTORY)))


PAIRS = [(row.name, value) for row in STORED for value in values_of(row.name)]
NEW = applied(with_fields(BLANK_SPEC, members=compose_members("a", "", str(DIRECTORY), [None])))
BASES = [
    NEW,
    applied(NEW, ("auto-compaction-mode", "revision"), ("auto-compaction-retention", "1000")),
    applied(NEW, ("auto-tls", "true"), ("client-cert-auth", "true"), ("backup-dir", "/backups")),
]


@pytest.mark.slow
@settings(max_examples=8, deadline=None)
@pytest.mark.parametrize("base", BASES, ids=["new", "by revision", "TLS and backups"])
@given(earlier=st.lists(st.sampled_from(PAIRS), max_size=30))
def test_giving_one_option_changes_no_other(base: ClusterSpec, earlier: list[tuple[str, str]]) -> None:
    stored = base
    for pair in earlier:
        with suppress(OptionsError):
            stored = applied(stored, pair)
    before = settings_of(stored)
    assert settings_of(applied(stored)) == before
    accepted = 0
    for name, value in PAIRS:
        try:
            spec = applied(stored, (name, value))
        except OptionsError:
            continue
        accepted += 1
        after = settings_of(spec)
        differing = {option for option in before | after if before.get(option) != after.get(option)}
        assert differing <= {name, *ALSO_CHANGES.get(name, ())}, (name, value)
        if OPTIONS[name].changeable:
            assert settings_of(changed(stored, options_from({OPTIONS[name].keyword: value}))) == after
    assert accepted > len(PAIRS) / 2


class LaunchedError(Exception):
    """Carries the options of a launch."""


def options_of_launch(monkeypatch: pytest.MonkeyPatch, **keywords: None) -> LaunchOptions:
    def launch_with(options: LaunchOptions, **_: object) -> None:
        raise LaunchedError(options)

    monkeypatch.setattr(Cluster, "launch_with", launch_with)
    with pytest.raises(LaunchedError) as launched:
        Cluster.launch(**keywords)
    return launched.value.args[0]


NEEDS = {"auto-tls": "true", "backup-dir": "/backups", "follow": "127.0.0.1:1"}
"""Options that others cannot do without."""
PARTNERS = (
    {"cert-file": "/c.pem", "key-file": "/k.pem"},
    {"client-cert-file": "/c.pem", "client-key-file": "/k.pem", "auto-tls": "true"},
    {"follow-cert": "/c.pem", "follow-key": "/k.pem", "follow": "127.0.0.1:1"},
    {"follow-user": "ann", "follow-password-file": "/p", "follow": "127.0.0.1:1"},
    {"trusted-ca-file": "/ca.pem", "auto-tls": "true"},
)


@pytest.mark.slow
def test_an_omitted_option_changes_no_stored_setting(monkeypatch: pytest.MonkeyPatch) -> None:
    """For every stored option, at every value that a cluster accepts, and every way to leave it out."""
    plain = [options_of_up(), options_of_launch(monkeypatch)]
    plain.append(options_of_launch(monkeypatch, **dict.fromkeys(row.keyword for row in STORED)))
    assert {(one.nodes, encode_changes(one, NEW)) for one in plain} == {(None, "")}
    usual, tested = settings_of(NEW), set()
    for name, value in PAIRS:
        for others in ({}, *({need: text} for need, text in NEEDS.items()), *PARTNERS):
            try:
                stored = applied(NEW, *(others | {name: value}).items())
            except OptionsError:
                continue
            before = settings_of(stored)
            for options in plain:
                assert settings_of(merged(stored, options, DIRECTORY)) == before, (name, value)
            tested |= {name} if before.get(name) != usual.get(name) else set()
    assert {row.name for row in STORED} - tested <= {"cluster-version"}, "a new cluster has the highest"


def test_config_show_prints_what_up_stores(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first = {
        "auto_compaction_mode": "revision",
        "auto_compaction_retention": "1000",
        "quota_prefix": "/a/=1M",
    }
    start(tmp_path, options_from(first))
    second = {"auto_compaction_retention": "5000", "quota_prefix": "/b/=2M", "heartbeat_interval": "400"}
    for keyword, value in second.items():
        monkeypatch.setenv(f"ETCRAY_{keyword.upper()}", value)
    shown = json.loads(CliRunner().invoke(app, ["config", "show", f"--data-dir={tmp_path}", "--json"]).stdout)
    spec = start(tmp_path, options_from(second))
    assert (spec.upkeep.keep_revisions, spec.upkeep.keep_seconds) == (5000, 0)
    stored = {option: value or "-" for option, value in settings_of(spec).items()}
    assert {option: shown[option]["value"] for option in stored} == stored
    assert shown["election-timeout"] == {"value": "2000", "from": "other options"}
