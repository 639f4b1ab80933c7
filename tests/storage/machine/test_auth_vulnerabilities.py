"""Holes that etcd once had in its users and roles, each tried here under its public number."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message

from etcray_storage import errors
from etcray_storage.proto.rpc_pb2 import (
    AlarmRequest,
    AuthUserAddRequest,
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    MemberListRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from etcray_storage.protocol.commands import ReadKind, Right
from tests.storage.auth_driver import READWRITE, WRITE, AuthDriver

pytestmark = pytest.mark.usefixtures("either_path")

DENIED = errors.PERMISSION_DENIED.number


def _driver() -> AuthDriver:
    """eve may read and write what is hers, and write /inbox; lease 5 has the key /secret."""
    driver = AuthDriver()
    driver.grant(5)
    driver.put(b"/secret", b"treasure", lease=5)
    driver.add_role("own", (READWRITE, b"/eve/", b"/eve0"), (WRITE, b"/inbox", b""))
    driver.add_user("eve", "own")
    assert driver.enable() == 0
    return driver


@pytest.mark.parametrize("depth", [1, 2, 3])
@pytest.mark.parametrize("is_success", [True, False])
@pytest.mark.parametrize(
    "op",
    [
        RequestOp(request_range=RangeRequest(key=b"/secret")),
        RequestOp(request_put=PutRequest(key=b"/secret")),
        RequestOp(request_delete_range=DeleteRangeRequest(key=b"/secret")),
    ],
)
def test_cve_2026_33343_nested_transactions_are_checked(depth: int, is_success: bool, op: RequestOp) -> None:
    for _ in range(depth):
        op = RequestOp(request_txn=TxnRequest(success=[op]) if is_success else TxnRequest(failure=[op]))
    assert _driver().user("eve").send(TxnRequest(success=[op])) == DENIED


@pytest.mark.parametrize("put", [PutRequest(key=b"/inbox", prev_kv=True), PutRequest(key=b"/eve/1", lease=5)])
def test_cve_2026_44283_a_put_in_a_transaction_neither_reads_nor_takes_over_a_lease(put: PutRequest) -> None:
    eve = _driver().user("eve")
    assert eve.send(put) == DENIED
    assert eve.send(TxnRequest(success=[RequestOp(request_put=put)])) == DENIED


@pytest.mark.parametrize(
    "request_",
    [
        MemberListRequest(),
        AlarmRequest(),
        AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=1),  # type: ignore[arg-type]
        LeaseGrantRequest(ID=8, TTL=10),
        LeaseRevokeRequest(ID=5),
        LeaseTimeToLiveRequest(ID=5),
        LeaseLeasesRequest(),
        CompactionRequest(revision=2),
    ],
)
def test_cve_2026_33413_who_has_not_signed_in_gets_nothing(request_: Message) -> None:
    driver = _driver()
    assert driver.nobody.send(request_) == errors.USER_EMPTY.number
    assert driver.nobody.may(Right.RENEW, lease=5) == errors.USER_EMPTY.number


def test_ghsa_xg4h_6gfc_h4m8_a_single_key_does_not_open_a_watch_of_all_behind_it() -> None:
    driver = _driver()
    driver.add_role("one", (READWRITE, b"/a", b""))
    driver.add_user("mallory", "one")
    mallory = driver.user("mallory")
    assert mallory.may(Right.RANGE, b"/a") == 0
    assert mallory.may(Right.RANGE, b"/a", b"\0") == mallory.may(Right.RANGE, b"/a", b"/b") == DENIED


def test_cve_2023_32082_a_lease_does_not_tell_its_keys() -> None:
    driver = _driver()
    eve = driver.user("eve")
    assert eve.send(LeaseTimeToLiveRequest(ID=5, keys=True)) == DENIED
    error, body = eve.read(ReadKind.LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=5).SerializeToString())
    assert (error, list(LeaseTimeToLiveResponse.FromString(body).keys)) == (0, [])


def test_cve_2021_28235_a_password_in_the_clear_is_not_kept() -> None:
    driver = _driver()
    driver.manage(AuthUserAddRequest(name="ann", password="canary"))
    flush = driver.flush()
    assert flush is not None
    assert b"canary" not in b"".join(item.value or b"" for item in flush.items)
    assert not driver.credentials("ann").has_password


def test_etcd_14571_rights_are_the_same_on_a_member_that_has_restarted() -> None:
    driver = _driver()
    driver.restart()
    assert driver.user("eve").send(PutRequest(key=b"/eve/1")) == 0
    assert driver.user("eve").send(PutRequest(key=b"/secret")) == DENIED
