"""Which transport a launch uses."""

from __future__ import annotations

import msgspec
import pytest

from etcray.config import transports
from etcray.config.options import LaunchOptions, in_force
from etcray.errors import OptionsError
from etcray.launching.launch import checked
from etcray.protocol.spec import ClientTls, Transport, decode_spec
from tests.transport.stream_cluster import make_stream_spec

TLS = ClientTls(cert_file="cert", key_file="key")


def test_a_new_cluster_uses_ray_and_a_stored_one_keeps_its_transport(tmp_path):
    assert checked(LaunchOptions(), tmp_path)[1].transport is Transport.RAY
    fields = msgspec.to_builtins(make_stream_spec(tmp_path))
    del fields["transport"]
    released = decode_spec(msgspec.msgpack.encode(fields))
    assert in_force(released, LaunchOptions(), tmp_path).transport is Transport.DIRECT
    changed = in_force(released, LaunchOptions(transport="ray"), tmp_path)
    assert in_force(changed, LaunchOptions(), tmp_path).transport is Transport.RAY
    assert in_force(changed, LaunchOptions(transport="streams"), tmp_path).transport is Transport.DIRECT


@pytest.fixture
def launch(tmp_path, monkeypatch):
    def transport(*, tls=TLS, is_joined=True, node="10.0.0.2", ray_tls="0", said=None):
        monkeypatch.setenv("RAY_USE_TLS", ray_tls)
        nodes = [{"NodeManagerAddress": address} for address in ("127.0.0.1", node)]
        spec = msgspec.structs.replace(make_stream_spec(tmp_path), transport=Transport.RAY, client_tls=tls)
        spec = msgspec.structs.replace(spec, is_ray_readable=transports.is_readable(nodes * is_joined))
        warnings = []
        return transports.kept_private(spec, said, warnings.append).transport, warnings

    return transport


@pytest.mark.parametrize(
    "safe", [{"tls": None}, {"is_joined": False}, {"node": "127.0.0.1"}, {"ray_tls": "1"}]
)
def test_ray_carries_the_data_where_that_exposes_nothing(launch, safe):
    assert launch(**safe) == (Transport.RAY, [])


def test_data_that_clients_encrypt_never_crosses_machines_in_the_clear(launch):
    transport, (warning,) = launch()
    assert transport is Transport.DIRECT
    assert "this Ray does not encrypt" in warning
    with pytest.raises(OptionsError, match="RAY_USE_TLS=1, or use --transport direct"):
        launch(said="ray")
