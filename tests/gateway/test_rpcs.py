"""The table of client RPCs says what gateways serve."""

from __future__ import annotations

from etcray.gateway.json.routes import ROUTES
from etcray.protocol.rpcs import METHODS


def test_every_rpc_of_the_table_has_a_handler_and_every_handler_a_row(gateway):
    served = {path for path in gateway.server._router.tallies if not path.startswith("/grpc.health.")}
    assert served == set(METHODS)


def test_no_two_rpcs_share_a_json_path():
    assert len(ROUTES) == sum(len(method.rpc.json.split()) for method in METHODS.values())
