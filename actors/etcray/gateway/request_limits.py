# etcray: pure, compiled
"""The limits on requests that `--max-request-bytes` and `--max-txn-ops` set, and the fixed one on nesting.

A process has one gateway, which sets `LIMITS` before it serves. So framing, HTTP and the services read them
here, without a parameter on the path of every request.
"""

from __future__ import annotations

from typing import Final, final

from etcray.protocol.spec import ClientApi
from etcray_storage.errors import Code, EtcdError
from etcray_storage.machine.plain import NESTING_MAX
from etcray_storage.protocol.limits import GRPC_RECEIVE_BYTES_MAX, HTTP_BODY_BYTES_MAX, REQUEST_BYTES_MAX


@final
class RequestLimits:
    """The limits in force. `etcray_storage.protocol.limits` describes them and has their defaults."""

    def __init__(self) -> None:
        self.txn_ops = self.request_bytes = self.grpc_bytes = self.http_bytes = 0
        self.configure(ClientApi())

    def configure(self, api: ClientApi) -> None:
        more = api.max_request_bytes - REQUEST_BYTES_MAX
        self.txn_ops = api.max_txn_ops
        self.request_bytes = api.max_request_bytes
        self.grpc_bytes = GRPC_RECEIVE_BYTES_MAX + more
        self.http_bytes = HTTP_BODY_BYTES_MAX + 2 * more


LIMITS: Final = RequestLimits()


def nested_too_deeply() -> EtcdError:
    return EtcdError(Code.INVALID_ARGUMENT, f"etcray: transactions may be nested at most {NESTING_MAX} deep")
