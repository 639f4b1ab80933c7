"""A start's options mean to the supervisor what they meant to the launcher, and weakenings are announced."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from etcray.config.option_table import options_from
from etcray.config.options import merged
from etcray.config.settings import EARLIER_LAUNCHES_MAX, for_launch, settings_of, with_launch
from etcray.config.weakening import weakened
from etcray.errors import OptionsError
from etcray.protocol.logged_settings import command_for, with_logged
from etcray.protocol.spec import Transport, encode_spec
from etcray.runtime import state_file
from etcray.supervisor import book
from etcray_storage.protocol import control
from tests.cluster.test_launch_checks import make_spec
from tests.simulation.control_plane.stored_options import STARTS

DIRECTORY = Path("/data/c")
NEW = merged(make_spec(DIRECTORY), options_from({}), DIRECTORY)
STRICT = (
    "cert-file", "trusted-ca-file", "client-crl-file", "client-cert-allowed-hostname", "tls-min-version",
    "cipher-suites", "auth-token", "cors", "audit", "history-redact",
)  # fmt: skip


def launched(stored, given):
    options = options_from({name.replace("-", "_"): value for name, value in given.items()})
    return for_launch(stored, merged(stored, options, DIRECTORY), options)


def committed(logged, spec):
    return logged.with_settings(with_launch(logged, spec.launch, is_complete=True))


def test_relative_paths_are_those_of_the_launcher(tmp_path, monkeypatch):
    for given in STARTS.values():
        monkeypatch.chdir(tmp_path)
        spec = launched(NEW, {name: value.replace("/files/", "./") for name, value in given.items()})
        monkeypatch.chdir("/")
        assert settings_of(committed(NEW, spec)) == settings_of(spec)


@pytest.mark.parametrize(
    "words",
    [
        "cert-file=off", "trusted-ca-file=off", "client-crl-file=off", "client-cert-allowed-hostname=off",
        "trusted-ca-file=off client-cert-auth=false client-crl-file=off client-cert-allowed-hostname=off",
        "tls-min-version=TLS1.2", "cipher-suites=off", "auth-token=simple", "auth-token-ttl=301",
        "bcrypt-cost=4", "cors=*", "audit=off", "audit=1M", "history=false", "history-redact=off",
    ],
)  # fmt: skip
def test_a_weakening_is_announced_and_its_reversal_is_not(words):
    strict = launched(NEW, {name: value for one in STRICT for name, value in STARTS[one].items()})
    weak = launched(strict, dict(word.split("=") for word in words.split()))
    (warning,) = [line for line in weak.launch_changes if line.startswith("warning: ")]
    assert f"--{words.partition('=')[0]}," in warning
    assert weakened(weak, strict) == weakened(strict, strict) == {}


def test_tls_that_only_the_log_has_keeps_data_and_secrets_off_a_ray_without_encryption():
    secure = committed(NEW, launched(NEW, STARTS["auto-tls"]))
    stored = control.decode_change(command_for(replace(secure, transport=Transport.RAY), 1)).settings
    stale = replace(NEW, is_ray_readable=True)
    logged = with_logged(stale, 1, stored)
    spec = committed(logged, launched(stale, {}))
    assert (spec.transport, spec.withholds_secrets, spec.authority) == ("direct", True, secure.authority)
    with pytest.raises(OptionsError, match="in the clear"):
        committed(logged, launched(stale, {"transport": "ray"}))


def test_a_readable_ray_never_carries_the_token_even_without_tls(tmp_path, monkeypatch):
    spec = committed(stale := replace(NEW, is_ray_readable=True), launched(stale, {}))
    assert (spec.transport, spec.client_tls) == ("ray", None)
    assert NEW.token.encode() in encode_spec(NEW)
    assert b"withheld" in encode_spec(spec)
    monkeypatch.delenv("RAY_USE_TLS", raising=False)
    state_file.save(tmp_path, NEW)  # an earlier start wrote it, in another Ray
    assert b"withheld" in book.read_copy(None, str(tmp_path))
    assert state_file.load_copy(tmp_path, state_file.FILE_NAME, NEW.name).withholds_secrets


def test_endless_starts_without_a_quorum_keep_the_options_of_the_first():
    logged = launched(NEW, {})
    spec = launched(replace(logged, earlier_launches=()), {"bcrypt-cost": "12"})
    for _ in range(2 * EARLIER_LAUNCHES_MAX):
        spec = launched(spec, {"max-txn-ops": "5"})
    assert len(spec.earlier_launches) == EARLIER_LAUNCHES_MAX
    assert committed(logged, spec).client_auth.bcrypt_cost == 12
