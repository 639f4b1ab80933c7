"""`etcdctl downgrade` is answered as by etcd, as far as there is an answer without another release."""

from __future__ import annotations

import grpc
import pytest

from etcray_storage.proto.rpc_pb2 import DowngradeRequest, DowngradeResponse, StatusRequest, StatusResponse
from tests.gateway.serving import ServingGateway
from tests.recorded import answers_of_etcd
from tests.storage.bbolt.states import Endpoint

VALIDATE, ENABLE = DowngradeRequest.VALIDATE, DowngradeRequest.ENABLE

QUESTIONS = [
    *((VALIDATE, version) for version in ("3.{below}", "3.{below}.0", "3.{below}.9", "3.{below}.1-rc.1")),
    *((VALIDATE, version) for version in ("3.{own}", "3.1", "4.0.0", "2.{below}")),
    *((VALIDATE, version) for version in ("", "3", "x.5", "3.{below}.x", "v3.{below}", " 3.{below}")),
    (ENABLE, "3.1"),
]


def answers(endpoint: str) -> dict[str, str]:
    """Versions are relative to what the server says of itself."""
    found = {}
    with Endpoint(endpoint) as store:
        status = StatusResponse.FromString(store.call("Maintenance/Status", StatusRequest()))
        own = int(status.version.split(".")[1])
        for action, version in QUESTIONS:
            request = DowngradeRequest(action=action, version=version.format(own=own, below=own - 1))
            try:
                answer = store.call("Maintenance/Downgrade", request)
                told = DowngradeResponse.FromString(answer).version.removesuffix(".0")  # 3.5 adds it
                told = told.replace(f"3.{own}", "valid")
            except grpc.RpcError as error:
                told = f"{error.code()} {error.details()}"
            found[f"{action} {version}"] = told
    return found


def test_answers_are_etcds(gateway: ServingGateway) -> None:
    assert answers(gateway.address) == answers_of_etcd("downgrade", answers)


def test_there_is_nothing_to_go_back_to(gateway: ServingGateway) -> None:
    with Endpoint(gateway.address) as store:
        store.call("Maintenance/Downgrade", DowngradeRequest(action=DowngradeRequest.CANCEL))
    with Endpoint(gateway.address) as store, pytest.raises(grpc.RpcError) as refused:
        store.call("Maintenance/Downgrade", DowngradeRequest(action=ENABLE, version="3.6.0"))
    assert "snapshot save` writes a file that etcd 3.6.0 restores" in str(refused.value.details())
