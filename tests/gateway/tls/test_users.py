"""With --client-cert-auth, a certificate's common name is the user of gRPC requests."""

from __future__ import annotations

import http.client
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import pytest

from etcray.protocol.spec import ClientAuth, ClientTls
from etcray_storage.proto import rpc_pb2 as rpc
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority, Identity

PUT = "/etcdserverpb.KV/Put"


class Closed(NamedTuple):
    gateway: ServingGateway
    ca: str


def call(closed: Closed, identity: Identity, method: str, request: Any, token: str = "") -> str:
    """OK, or the text of the refusal."""
    files = (closed.ca, identity.key, identity.cert)
    root, key, cert = (Path(name).read_bytes() for name in files)
    with grpc.secure_channel(
        closed.gateway.address, grpc.ssl_channel_credentials(root, key, cert)
    ) as channel:
        try:
            metadata = [("token", token)] if token else []
            channel.unary_unary(method, None, None)(
                request.SerializeToString(), timeout=10, metadata=metadata
            )
        except grpc.RpcError as error:
            return error.details() or ""
    return "OK"


@pytest.fixture(scope="module")
def root(authority: Authority) -> Identity:
    return authority.issue("root")


@pytest.fixture(scope="module", params=[True, False], ids=["client-cert-auth", "trusted-ca-file"])
def closed(request: pytest.FixtureRequest, server: Identity, ca: str, root: Identity) -> Iterator[Closed]:
    """Users count there, and root has no password."""
    tls = ClientTls(
        cert_file=server.cert, key_file=server.key, trusted_ca_file=ca, client_cert_auth=request.param
    )
    with ServingGateway(tls=tls, client_auth=ClientAuth(bcrypt_cost=4)) as gateway:
        closed = Closed(gateway, ca)
        auth = "/etcdserverpb.Auth/"
        for name in ("root", "client"):
            assert (
                call(closed, root, auth + "UserAdd", rpc.AuthUserAddRequest(name=name, password="x")) == "OK"
            )
        grant = rpc.AuthUserGrantRoleRequest(user="root", role="root")
        assert call(closed, root, auth + "UserGrantRole", grant) == "OK"
        assert call(closed, root, auth + "AuthEnable", rpc.AuthEnableRequest()) == "OK"
        yield closed


def test_the_common_name_is_the_user(
    closed: Closed, root: Identity, client: Identity, server: Identity, request: pytest.FixtureRequest
) -> None:
    put = rpc.PutRequest(key=b"k")
    if not closed.gateway.tls or not closed.gateway.tls.client_cert_auth:
        assert call(closed, root, PUT, put) == "etcdserver: user name is empty"
        return
    assert call(closed, root, PUT, put) == "OK"
    assert call(closed, client, PUT, put) == "etcdserver: permission denied"
    assert call(closed, server, PUT, put) == "etcdserver: permission denied"
    assert call(closed, root, PUT, put, token="nonsense") == "etcdserver: invalid auth token"


def test_a_certificate_does_not_authenticate_a_json_request(closed: Closed, root: Identity) -> None:
    context = ssl.create_default_context(cafile=closed.ca)
    context.load_cert_chain(root.cert, root.key)
    connection = http.client.HTTPSConnection(closed.gateway.address, context=context, timeout=10)
    connection.request("POST", "/v3/kv/put", body='{"key": "aw=="}')
    response = connection.getresponse()
    assert response.status == 400
    assert b"etcdserver: user name is empty" in response.read()
    connection.close()
