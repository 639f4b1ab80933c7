"""Who may do what: by kind of command and read, by user, and at which moment."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message

from etcray_storage import errors
from etcray_storage.errors import EtcdError
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR
from etcray_storage.proto.rpc_pb2 import (
    NOSPACE,
    AlarmRequest,
    AuthDisableRequest,
    AuthRoleDeleteRequest,
    AuthRoleGetRequest,
    AuthRoleListRequest,
    AuthStatusRequest,
    AuthUserChangePasswordRequest,
    AuthUserDeleteRequest,
    AuthUserGetRequest,
    AuthUserListRequest,
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    MemberListRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from etcray_storage.protocol.commands import (
    OWN,
    AuthEnable,
    Batch,
    ByUser,
    CommandKind,
    LeaseExpiry,
    Level,
    MemberAdd,
    ReadKind,
    Right,
    SpaceReport,
    decode_children,
    encode_auth,
    encode_lease_command,
    encode_level,
    encode_member_command,
)
from etcray_storage.protocol.types import EntryKind, MemberId
from tests.storage.auth_driver import READ, WRITE, AuthDriver
from tests.storage.machine_driver import SESSION

DENIED = errors.PERMISSION_DENIED.number
EMPTY = errors.USER_EMPTY.number


def _driver() -> AuthDriver:
    """ann reads and writes [a, c), and may only read c, and only write d. Lease 5 has a, lease 6 has z."""
    driver = AuthDriver()
    driver.grant(5)
    driver.grant(6)
    driver.put(b"a", lease=5)
    driver.put(b"z", lease=6)
    driver.add_role("reader", (READ, b"a", b"c\0"))
    driver.add_role("writer", (WRITE, b"a", b"c"), (WRITE, b"d", b""))
    driver.add_user("ann", "reader", "writer")
    assert driver.enable() == 0
    return driver


@pytest.mark.parametrize(
    ("request_", "is_allowed"),
    [
        (PutRequest(key=b"a"), True),
        (PutRequest(key=b"a", prev_kv=True), True),
        (PutRequest(key=b"c"), False),
        (PutRequest(key=b"d"), True),
        (PutRequest(key=b"d", prev_kv=True), False),
        (PutRequest(key=b"a", ignore_value=True), True),
        (PutRequest(key=b"a", lease=5), True),
        (PutRequest(key=b"a", lease=6), False),
        (RangeRequest(key=b"c"), True),
        (RangeRequest(key=b"d"), False),
        (RangeRequest(key=b"a", range_end=b"c\0"), True),
        (RangeRequest(key=b"a", range_end=b"c\0\0"), False),
        (RangeRequest(key=b"a", range_end=b"\0"), False),
        (RangeRequest(key=b"\0", range_end=b"\0", count_only=True), False),
        (DeleteRangeRequest(key=b"a", range_end=b"c"), True),
        (DeleteRangeRequest(key=b"a", range_end=b"d"), False),
        (DeleteRangeRequest(key=b"d"), True),
        (DeleteRangeRequest(key=b"d", prev_kv=True), False),
        (TxnRequest(), True),
        (LeaseGrantRequest(ID=9, TTL=60), True),
        (LeaseRevokeRequest(ID=5), True),
        (LeaseRevokeRequest(ID=6), False),
        (LeaseTimeToLiveRequest(ID=6), True),
        (LeaseTimeToLiveRequest(ID=5, keys=True), True),
        (LeaseTimeToLiveRequest(ID=6, keys=True), False),
        (LeaseLeasesRequest(), False),
        (MemberListRequest(), True),
        (AlarmRequest(action=AlarmRequest.GET), True),
        (AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=NOSPACE), False),
        (CompactionRequest(revision=2), False),
        (AuthUserGetRequest(name="ann"), True),
        (AuthUserGetRequest(name="root"), False),
        (AuthUserListRequest(), False),
        (AuthRoleGetRequest(role="reader"), True),
        (AuthRoleGetRequest(role="other"), False),
        (AuthRoleListRequest(), False),
        (AuthDisableRequest(), False),
    ],
)
def test_what_a_user_may(request_: Message, is_allowed: bool) -> None:
    driver = _driver()
    assert driver.user("ann").send(request_) == (0 if is_allowed else DENIED)
    expected = 0 if request_ == TxnRequest() else EMPTY
    assert driver.nobody.send(request_) == driver.user("").send(request_) == expected


def test_a_user_may_nothing_that_is_for_the_cluster_or_for_root_alone() -> None:
    commands = {
        CommandKind.MEMBER_ADD: encode_member_command(MemberAdd(MemberId(99), "", ("http://new",), True)),
        CommandKind.SPACE: encode_member_command(SpaceReport(MemberId(11), True)),
        CommandKind.LEASE_EXPIRE: encode_lease_command(LeaseExpiry([6], 1_000)),
        CommandKind.AUTH_ENABLE: encode_auth(AuthEnable(b"")),
    }
    driver = _driver()
    for kind, data in commands.items():
        entry_kind = EntryKind.MEMBERSHIP if kind == CommandKind.MEMBER_ADD else EntryKind.COMMANDS
        assert driver.user("ann").command(kind, data, entry_kind) == DENIED, kind
        assert driver.nobody.command(kind, data, entry_kind) in (DENIED, EMPTY), kind
    assert driver.user("ann").read(ReadKind.CREDENTIALS, b"root") == (DENIED, b"")
    assert driver.nobody.read(ReadKind.CREDENTIALS, b"root") == (DENIED, b"")


def test_every_kind_is_refused_to_nobody() -> None:
    driver = _driver()
    empty: set[CommandKind | ReadKind] = set()
    for kind in CommandKind:
        entry_kind = EntryKind.MEMBERSHIP if kind == CommandKind.MEMBER_ADD else EntryKind.COMMANDS
        if driver.nobody.command(kind, b"", entry_kind) == 0:
            empty.add(kind)
    for read_kind in ReadKind:
        if driver.machine.read(read_kind, b"").error == 0:
            empty.add(read_kind)
    # Empty transactions; and whether there is authentication, which nobody can know without asking.
    assert empty == {CommandKind.TXN, ReadKind.TXN, ReadKind.AUTH_STATUS}


def test_root_and_the_cluster_may_everything() -> None:
    driver = _driver()
    command = encode_member_command(MemberAdd(MemberId(99), "", ("http://new",), False))
    assert driver.user("root").command(CommandKind.MEMBER_ADD, command, EntryKind.MEMBERSHIP) == 0
    for sender in (driver.user("root"), driver.own):
        assert sender.send(PutRequest(key=b"q", lease=6, prev_kv=True)) == 0
        assert sender.send(RangeRequest(key=b"\0", range_end=b"\0")) == 0
        assert sender.send(LeaseLeasesRequest()) == 0
        assert sender.readable().is_all
    assert driver.expire(6) == 0


def test_a_transaction_needs_every_branch_and_every_compare() -> None:
    def op(key: bytes) -> RequestOp:
        return RequestOp(request_put=PutRequest(key=key))

    ann = _driver().user("ann")
    holds = Compare(key=b"a", target=Compare.VERSION, result=Compare.GREATER, version=0)
    hidden = Compare(key=b"d", target=Compare.VERSION, result=Compare.GREATER, version=0)
    ranged = Compare(key=b"a", range_end=b"z", target=Compare.VERSION, version=1)
    assert ann.send(TxnRequest(compare=[holds], success=[op(b"a")], failure=[op(b"b")])) == 0
    assert ann.send(TxnRequest(compare=[holds], success=[op(b"a")], failure=[op(b"c")])) == DENIED
    assert ann.send(TxnRequest(compare=[hidden], success=[op(b"a")])) == DENIED
    assert ann.send(TxnRequest(compare=[ranged], success=[op(b"a")])) == DENIED
    assert ann.read(ReadKind.TXN, TxnRequest(compare=[hidden]).SerializeToString()) == (DENIED, b"")


def test_a_change_of_rights_counts_from_the_next_command_on() -> None:
    driver = _driver()
    put = PutRequest(key=b"a").SerializeToString()
    by_ann = encode_auth(ByUser("ann", 0, 0, 0, CommandKind.PUT, put))
    revoke = AuthRoleDeleteRequest(role="writer").SerializeToString()
    by_root = encode_auth(ByUser("root", 0, 0, 0, CommandKind.ROLE_DELETE, revoke))
    batch = Batch(SESSION, 50, 0, bytes([CommandKind.AS_USER] * 3), [by_ann, by_root, by_ann])
    (answer,) = driver.apply_batches(batch)
    assert answer.errors == [0, 0, DENIED]


def test_authentication_counts_from_the_next_command_on() -> None:
    driver = AuthDriver()
    put = PutRequest(key=b"a", value=b"1").SerializeToString()
    kinds = bytes([CommandKind.PUT, CommandKind.AUTH_ENABLE, CommandKind.PUT])
    (answer,) = driver.apply_batches(Batch(SESSION, 50, 0, kinds, [put, encode_auth(AuthEnable(b"")), put]))
    assert answer.errors == [0, 0, EMPTY]


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (AuthUserChangePasswordRequest(name="ann"), errors.INVALID_AUTH_TOKEN),
        (AuthUserDeleteRequest(name="ann"), errors.INVALID_AUTH_TOKEN),
    ],
)
def test_a_token_ends_with_the_credentials_it_was_made_for(change: Message, error: EtcdError) -> None:
    driver = _driver()
    ann = driver.user("ann", credentials=driver.credentials("ann").credentials)
    driver.add_role("another")
    assert ann.send(PutRequest(key=b"a")) == 0
    driver.manage(change)
    assert ann.send(PutRequest(key=b"a")) == error.number
    assert ann.send(AuthStatusRequest()) == ann.send(TxnRequest()) == error.number
    assert ann.send(MemberListRequest()) == error.number


def test_a_jwt_is_refused_after_any_change() -> None:
    driver = _driver()
    old = errors.AUTH_OLD_REVISION.number
    ann = driver.user("ann", auth_revision=driver.auth_revision)
    root = driver.user("root", auth_revision=driver.auth_revision)
    assert ann.send(PutRequest(key=b"a")) == 0
    driver.add_role("another")
    assert ann.send(PutRequest(key=b"a")) == root.send(PutRequest(key=b"a")) == old
    assert root.send(AuthRoleListRequest()) == 0  # as in etcd: it asks for no permission
    driver.manage(AuthUserChangePasswordRequest(name="root"))
    assert root.send(AuthRoleListRequest()) == old


def test_a_bad_token_is_told_so_while_authentication_is_on() -> None:
    driver = _driver()
    invalid = errors.INVALID_AUTH_TOKEN.number
    sender = driver.user("", refusal=invalid)
    for request in (PutRequest(key=b"a"), AuthStatusRequest(), MemberListRequest()):
        assert sender.send(request) == invalid
    driver.manage(AuthDisableRequest())
    assert sender.send(PutRequest(key=b"a")) == 0


def test_an_unknown_user_of_a_certificate_is_somebody_without_rights() -> None:
    stranger = _driver().user("stranger")
    assert stranger.send(PutRequest(key=b"a")) == DENIED
    assert stranger.send(AuthUserListRequest()) == errors.USER_NOT_FOUND.number
    assert stranger.send(MemberListRequest()) == 0
    assert stranger.readable().intervals == ()


def test_a_gateway_can_ask() -> None:
    ann = _driver().user("ann")
    assert ann.may(Right.RANGE, b"a", b"c") == ann.may(Right.WRITE, b"d") == ann.may(Right.SIGNED_IN) == 0
    assert ann.may(Right.RANGE, b"", b"\0") == ann.may(Right.WRITE, b"c") == ann.may(Right.ADMIN) == DENIED
    assert (ann.may(Right.RENEW, lease=5), ann.may(Right.RENEW, lease=6)) == (0, DENIED)
    assert ann.readable().intervals == ((b"a", b"c\0"),)


def test_the_tree_of_keys_shows_what_may_be_read_and_counts_nothing_else() -> None:
    driver = _driver()
    driver.own.send(PutRequest(key=b"ab"))
    level = encode_level(Level(b"", b"/", b"", 10))
    _, all_of_it = driver.user("root").read(ReadKind.CHILDREN, level)
    _, a_part = driver.user("ann").read(ReadKind.CHILDREN, level)
    assert (decode_children(all_of_it).keys, decode_children(a_part).keys) == (3, 2)
    assert [child.name for child in decode_children(a_part).children] == [b"a", b"ab"]


def test_a_lease_may_be_attached_as_long_as_all_its_keys_may_be_written() -> None:
    driver = _driver()
    ann, root = driver.user("ann"), driver.user("root")
    attach = PutRequest(key=b"b", lease=5)
    assert ann.send(attach) == ann.send(attach) == 0
    assert root.send(PutRequest(key=b"x", lease=5)) == 0
    assert ann.send(attach) == DENIED
    assert root.send(DeleteRangeRequest(key=b"x")) == 0
    assert ann.send(attach) == 0
    driver.manage(AuthRoleDeleteRequest(role="writer"))
    assert ann.send(attach) == DENIED


def test_rows_name_their_author() -> None:
    driver = _driver()
    driver.flush()
    driver.user("ann").send(PutRequest(key=b"a", value=b"1"))
    driver.user("root").send(TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"b", lease=6))]))
    driver.own.send(PutRequest(key=b"c"))
    driver.user("ann").send(DeleteRangeRequest(key=b"a"))
    driver.expire(6)
    driver.flush()
    newest = sorted(driver.tables.by_point.values())[-6:]
    found = [(row.key, row.tombstone, row.author) for row in newest]
    assert found == [
        (b"a", False, "ann"),
        (b"b", False, "root"),
        (b"c", False, ""),
        (b"a", True, "ann"),
        (b"b", True, EXPIRY_AUTHOR),
        (b"z", True, EXPIRY_AUTHOR),
    ]


@pytest.mark.parametrize(
    "inner",
    [
        ByUser("ann", 0, 0, 0, CommandKind.AS_USER, b""),
        ByUser(OWN, 0, 0, 0, CommandKind.MEMBER_ADD, b""),
        ByUser("ann", 0, 0, 0, 99, b""),
    ],
)
def test_a_wrapper_holds_one_known_command(inner: ByUser) -> None:
    driver = AuthDriver()
    answer = driver.apply_command(CommandKind.AS_USER, encode_auth(inner), EntryKind.MEMBERSHIP)
    assert answer.errors == [errors.MALFORMED_REQUEST.number]


def test_keys_are_not_read_together_while_it_counts_who_asks() -> None:
    driver, request = _driver(), RangeRequest(key=b"a").SerializeToString()
    assert driver.machine.read_keys([request]) is None
    assert driver.machine.read(ReadKind.KEY, request).error == EMPTY
