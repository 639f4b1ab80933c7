"""What `etcray up` takes about passwords and tokens, and what is stored of it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcray.cli.cluster.up_options import launch_options
from etcray.config.client_auth import ClientAuthOptions, check, notes
from etcray.config.option_table import LaunchOptions
from etcray.config.options import applied
from etcray.errors import OptionsError
from etcray.protocol.spec import DEFAULT_AUTH, ClientAuth, ClusterSpec, Settings
from etcray_storage.protocol.types import ClusterId
from tests.cli import parsing


def chosen(stored: ClientAuth, options: ClientAuthOptions) -> ClientAuth:
    spec = applied(Settings(client_auth=stored), LaunchOptions(client_auth=options))
    check(spec.client_auth)
    return spec.client_auth


def parse(*arguments: str) -> ClientAuthOptions:
    return launch_options(parsing.parse("up", *arguments)).client_auth


def test_up_takes_etcds_flags_its_environment_and_its_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "etcd.yaml"
    file.write_text(
        "auth-token: jwt,sign-method=HS256,priv-key=secret\nbcrypt-cost: 4\nauth-token-ttl: 60\ncors: '*'\n"
    )
    monkeypatch.setenv("ETCD_BCRYPT_COST", "5")
    said = parse("--config-file", str(file), "--auth-token-ttl=90")
    assert said == ClientAuthOptions("jwt,sign-method=HS256,priv-key=secret", 90, 5, "*")


def test_a_start_that_says_nothing_leaves_it_as_it_was(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("secret").write_bytes(os.urandom(32))
    said = ClientAuthOptions("jwt,sign-method=HS256,priv-key=secret", 60, 12)
    first = chosen(DEFAULT_AUTH, said)
    assert first == ClientAuth(
        token=f"jwt,sign-method=HS256,priv-key={tmp_path}/secret", token_ttl_seconds=60, bcrypt_cost=12
    )
    assert chosen(first, ClientAuthOptions()) == chosen(first, ClientAuthOptions(auth_token="")) == first
    simple = chosen(first, ClientAuthOptions(auth_token="simple"))
    assert simple == ClientAuth(token="simple", token_ttl_seconds=60, bcrypt_cost=12)


@pytest.mark.parametrize(
    "kind", ["simple", f"jwt,sign-method=HS256,priv-key={__file__},ttl=1m"], ids=["simple", "jwt"]
)
def test_an_unknown_token_option_is_ignored_with_a_warning(kind: str) -> None:
    auth = chosen(DEFAULT_AUTH, ClientAuthOptions(auth_token=f"{kind},colour=red"))
    spec = ClusterSpec(name="a", token="", cluster_id=ClusterId(1), members=(), gateways=(), client_auth=auth)
    assert [*notes(spec)] == ["warning: ignoring unknown option 'colour' of --auth-token"]


@pytest.mark.parametrize(
    ("said", "complaint"),
    [
        (ClientAuthOptions(bcrypt_cost=3), "--bcrypt-cost must be between 4 and 31, not 3"),
        (ClientAuthOptions(auth_token_ttl=0), "above 0, not 0"),
        (ClientAuthOptions(auth_token="jwt"), "sign-method must be one of"),
        (ClientAuthOptions(cors="private,example.com"), "not 'example.com'"),
        (ClientAuthOptions(auth_token="jwt,sign-method=RS256,pub-key=away"), "away: No such file"),
    ],
)
def test_what_cannot_work_is_refused_before_anything_starts(said: ClientAuthOptions, complaint: str) -> None:
    with pytest.raises(OptionsError, match=complaint):
        chosen(DEFAULT_AUTH, said)
