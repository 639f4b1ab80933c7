"""When gateways are guarded, and when an upgrade says so."""

from itertools import product

from msgspec.structs import replace

from etcray.config.gateways import with_gateways
from etcray.protocol.spec import (
    DEFAULT_TIMING,
    ClientApi,
    ClientTls,
    NodePin,
    SourceSpec,
)
from etcray.runtime import ray_private, ray_protection
from etcray.testing.specs import make_spec

HERE = NodePin(hostname="one", address="10.0.0.1")
TLS = ClientTls(cert_file="c", key_file="k")
LISTENS = {"": False, "auto": False, ":2400": False, "0.0.0.0:2379": True, "http://10.0.0.1:2379": True}
"""Whether each names an address."""
SOURCES = {
    SourceSpec(): False,
    SourceSpec(endpoints="old:2379"): False,
    SourceSpec(endpoints="old:2379", user="ann"): True,
    SourceSpec(endpoints="old:2379", cert="c"): True,
}
"""Whether each is protected."""


def test_the_rule_for_every_ray_and_setting(tmp_path, monkeypatch):
    first = make_spec(tmp_path, 1, DEFAULT_TIMING)
    tls_settings = (None, TLS, replace(TLS, client_cert_auth=True))
    for token, encrypted, here, listen, source, tls in product(
        (False, True), "01", (None, HERE), LISTENS, SOURCES, tls_settings
    ):
        monkeypatch.setattr(ray_private, "has_token_authentication", lambda token=token: token)
        monkeypatch.setenv("RAY_USE_TLS", encrypted)
        spec = replace(first, client_api=ClientApi(listen=listen), source=source, client_tls=tls)
        spec = with_gateways(spec, here, [HERE], planned_for=None)
        is_opened = LISTENS[listen] or tls is tls_settings[2]
        expected = here is not None and (token or encrypted == "1" or SOURCES[source]) and not is_opened
        assert ray_protection.is_guarded(spec) == expected
        assert bool([*ray_protection.start_notes(spec)]) == expected
