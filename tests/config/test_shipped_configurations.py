"""Configurations in the shapes in which projects ship them for etcd."""

from __future__ import annotations

import msgspec
import pytest

from etcray.config import client_tls, gateways
from etcray.config.settings import settings_of
from etcray.errors import OptionsError
from etcray.protocol.spec import GatewayPlan, ListenAddress
from tests.config.test_configuration import options
from tests.config.test_option_table import start

SAMPLE = """
name: 010
wal-dir:
quota-backend-bytes: 0
initial-cluster: a=http://127.0.0.1:2380,a=http://127.0.0.2:2380
strict-reconfig-check: false
enable-grpc-gateway: true
proxy: off
proxy-failure-wait: 5000
history-retention-age: off
max-txn-ops: 0200
tune: {append_bytes: 9}
experimental-watch-progress-notify-interval: 5s
socket-options: {reuse-address: true, reuse-port: true}
peer-transport-security: {cert-file: peer.pem, auto-tls: false}
cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]
tls-min-version: TLS1.2
"""


def test_a_file_is_read_by_the_types_of_its_options(tmp_path, capsys):
    (tmp_path / "etcd.yaml").write_text(SAMPLE)
    chosen = options(f"--config-file={tmp_path}/etcd.yaml")
    spec = start(tmp_path, chosen)
    assert (spec.name, spec.upkeep.quota_bytes, spec.tuning.append_bytes) == ("010", 2 << 30, 9)
    assert (spec.client_api.max_txn_ops, spec.client_api.watch_progress_seconds) == (200, 5)
    ignored, peers = capsys.readouterr().err.splitlines()
    assert "socket-options" in ignored
    assert "peer-transport-security: peer certificates are not used" in peers
    (warning,) = client_tls.notes(spec, chosen.client_tls)
    assert "--tls-min-version, --cipher-suites: TLS is off" in warning


@pytest.mark.parametrize(
    ("words", "option", "value"),
    [
        ("-listen-client-urls http://127.0.0.1:1 -max-txn-ops=9", "listen", "127.0.0.1:1"),
        ("--quota-backend-bytes -1", "quota-backend-bytes", "off"),
        ("--quota-backend-bytes= --name=", "quota-backend-bytes", "2G"),
        ("--auto-compaction-mode=periodic", "auto-compaction-retention", "auto"),
        ("--auto-compaction-retention=0.5h", "auto-compaction-retention", "30m"),
        ("--heartbeat-interval=200", "election-timeout", "1000"),
        ("--heartbeat-interval=50", "election-timeout", "600"),
        ("--nodes=1 --initial-cluster=a=http://a:1,b=http://b:1", "nodes", "1"),
        ("--peer-auto-tls --peer-cert-file p.pem --max-concurrent-streams=4294967295", "cert-file", "off"),
    ],
)
def test_flags_mean_what_they_do_in_etcd(words, option, value, tmp_path):
    assert settings_of(start(tmp_path, options(*words.split())))[option] == value


def test_empty_variables_are_left_out(monkeypatch):
    plain = options()
    for name in ("NAME", "CERT_FILE", "QUOTA_BACKEND_BYTES", "AUTO_TLS", "LISTEN_CLIENT_URLS", "PROXY"):
        monkeypatch.setenv(f"ETCD_{name}", "")
    assert options() == plain
    monkeypatch.setenv("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "5s")
    assert options().watch_progress_notify_interval == 5


def test_the_main_address_has_tls_and_is_reachable_from_other_machines(tmp_path):
    urls = "http://127.0.0.1:2,https://127.0.0.1:1,https://10.0.0.1:1"
    spec = start(tmp_path, options(f"--listen-client-urls={urls}", "--auto-tls"))
    assert gateways.parse_listen(spec.client_api.listen, 1) == ("10.0.0.1", 1)
    assert spec.extra_addresses == (
        ListenAddress(host="127.0.0.1", port=1),
        ListenAddress(host="127.0.0.1", port=2, is_secure=False),
    )
    assert "http://127.0.0.1:2 serves clients without TLS" in next(client_tls.notes(spec))
    assert not start(tmp_path, options("--listen=127.0.0.1:1,0.0.0.0:1")).extra_addresses


def test_a_wildcard_is_not_advertised(tmp_path):
    urls = "http://0.0.0.0:2379,https://[::]:2379"
    assert gateways.parse_client_urls(urls) == ()
    assert len(list(gateways.notes(start(tmp_path, options(f"--advertise-client-urls={urls}"))))) == 2


def test_addresses_that_gateways_could_not_bind_are_refused(tmp_path):
    spec = start(tmp_path, options("--listen-metrics-urls=http://127.0.0.1:2381"))
    with pytest.raises(OptionsError, match="needed twice"):
        gateways.check_extra_addresses(spec, gateways.compose_gateways(3, "127.0.0.1", 2379))
    spec = start(tmp_path, options("--listen-metrics-urls=http://10.0.0.1:2381"))
    everywhere = msgspec.structs.replace(spec, gateway_plan=GatewayPlan(host="", port=2379, limit=3))
    with pytest.raises(OptionsError, match="only one of them"):
        gateways.check_extra_addresses(everywhere, [])
    with pytest.raises(OptionsError, match="needs a host and a port"):
        start(tmp_path, options("--listen-metrics-urls=http://127.0.0.1:0"))
