"""The HTTP routes of etcd's JSON gateway, derived from `protocol.rpcs`. All are POST, with the request as the
body."""

from __future__ import annotations

from typing import Final, NamedTuple

from etcray.gateway.json.codec import MessageCodec, codec_for
from etcray.protocol.rpcs import METHODS


class Route(NamedTuple):
    """One HTTP path and the RPC behind it."""

    path: str
    rpc: str
    """The gRPC path."""
    request: MessageCodec
    response: MessageCodec
    client_streams: bool
    """The body is any number of concatenated requests."""


ROUTES: Final = {
    f"/v3/{path}": Route(
        f"/v3/{path}",
        grpc_path,
        codec_for(method.request.DESCRIPTOR),
        codec_for(method.response.DESCRIPTOR),
        method.rpc.client_streams,
    )
    for grpc_path, method in METHODS.items()
    for path in method.rpc.json.split()
}
