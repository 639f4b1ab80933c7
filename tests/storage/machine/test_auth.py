"""Users, roles and permissions: what etcd answers to each change, and what is kept."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message

from etcray_storage import errors
from etcray_storage.errors import EtcdError
from etcray_storage.proto.auth_pb2 import Permission
from etcray_storage.proto.rpc_pb2 import (
    AuthDisableRequest,
    AuthRoleAddRequest,
    AuthRoleDeleteRequest,
    AuthRoleGetRequest,
    AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest,
    AuthRoleListRequest,
    AuthRoleListResponse,
    AuthRoleRevokePermissionRequest,
    AuthStatusRequest,
    AuthStatusResponse,
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
    AuthUserDeleteRequest,
    AuthUserGetRequest,
    AuthUserGetResponse,
    AuthUserGrantRoleRequest,
    AuthUserListRequest,
    AuthUserListResponse,
    AuthUserRevokeRoleRequest,
)
from tests.storage.auth_driver import READ, READWRITE, SECRET, WRITE, AuthDriver


def _driver() -> AuthDriver:
    """ann has the role jobs, which may write /jobs/."""
    driver = AuthDriver()
    driver.add_role("jobs", (READWRITE, b"/jobs/", b"/jobs0"))
    driver.add_user("ann", "jobs")
    return driver


def _permission(key: bytes, range_end: bytes = b"", role: str = "jobs") -> AuthRoleGrantPermissionRequest:
    return AuthRoleGrantPermissionRequest(name=role, perm=Permission(key=key, range_end=range_end))


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (AuthUserAddRequest(), errors.USER_EMPTY),
        (AuthUserAddRequest(name="ann"), errors.USER_ALREADY_EXIST),
        (AuthUserAddRequest(name="bob", hashedPassword="$2b$10$"), errors.MALFORMED_REQUEST),
        (AuthUserDeleteRequest(name="bob"), errors.USER_NOT_FOUND),
        (AuthUserDeleteRequest(name="root"), errors.INVALID_AUTH_MGMT),
        (AuthUserChangePasswordRequest(name="bob"), errors.USER_NOT_FOUND),
        (AuthUserGrantRoleRequest(user="bob", role="nothing"), errors.USER_NOT_FOUND),
        (AuthUserGrantRoleRequest(user="ann", role="nothing"), errors.ROLE_NOT_FOUND),
        (AuthUserRevokeRoleRequest(name="bob", role="jobs"), errors.USER_NOT_FOUND),
        (AuthUserRevokeRoleRequest(name="ann", role="nothing"), errors.ROLE_NOT_GRANTED),
        (AuthUserRevokeRoleRequest(name="root", role="root"), errors.INVALID_AUTH_MGMT),
        (AuthRoleAddRequest(), errors.ROLE_EMPTY),
        (AuthRoleAddRequest(name="jobs"), errors.ROLE_ALREADY_EXIST),
        (AuthRoleDeleteRequest(role="nothing"), errors.ROLE_NOT_FOUND),
        (AuthRoleDeleteRequest(role="root"), errors.INVALID_AUTH_MGMT),
        (AuthRoleGrantPermissionRequest(name="jobs"), errors.PERMISSION_NOT_GIVEN),
        (_permission(b""), errors.INVALID_AUTH_MGMT),
        (_permission(b"b", b"a"), errors.INVALID_AUTH_MGMT),
        (_permission(b"b", b"b"), errors.INVALID_AUTH_MGMT),
        (_permission(b"b", role="nothing"), errors.ROLE_NOT_FOUND),
        (AuthRoleRevokePermissionRequest(role="nothing", key=b"b"), errors.ROLE_NOT_FOUND),
        (AuthRoleRevokePermissionRequest(role="jobs", key=b"/jobs/"), errors.PERMISSION_NOT_GRANTED),
    ],
)
def test_a_refused_change_changes_nothing(request_: Message, error: EtcdError) -> None:
    driver = _driver()
    assert driver.enable() == 0
    before = driver.auth_revision
    assert driver.own.send(request_) == error.number
    assert driver.auth_revision == before


def test_it_takes_the_user_root_with_the_role_root_to_enable() -> None:
    driver = AuthDriver()
    driver.manage(AuthUserRevokeRoleRequest(name="root", role="root"))
    assert driver.enable() == errors.ROOT_ROLE_NOT_EXIST.number
    driver.manage(AuthUserDeleteRequest(name="root"))
    assert driver.enable() == errors.ROOT_USER_NOT_EXIST.number


def test_the_revision_counts_changes_as_etcd_does() -> None:
    driver = AuthDriver()
    assert driver.auth_revision == 3  # the user root, and his role
    assert driver.enable() == driver.enable() == 0
    assert driver.auth_revision == 3
    driver.manage(AuthUserGrantRoleRequest(user="root", role="root"))  # has it already
    assert driver.auth_revision == 3
    driver.add_role("jobs", (READ, b"a", b""))
    driver.grant_permission("jobs", READ, b"a")
    assert driver.auth_revision == 6
    driver.manage(AuthDisableRequest(), AuthDisableRequest())
    assert driver.auth_revision == 7


def test_users_and_roles_are_listed_in_order() -> None:
    driver = _driver()
    driver.add_user("Zoe")
    driver.add_role("admins")
    driver.manage(AuthUserGrantRoleRequest(user="ann", role="admins"))
    assert driver.ask(AuthUserListRequest(), AuthUserListResponse).users == ["Zoe", "ann", "root"]
    assert driver.ask(AuthRoleListRequest(), AuthRoleListResponse).roles == ["admins", "jobs"]
    assert driver.ask(AuthUserGetRequest(name="ann"), AuthUserGetResponse).roles == ["admins", "jobs"]


def test_a_permission_that_is_granted_again_takes_the_place_of_the_first() -> None:
    driver = AuthDriver()
    driver.add_role("jobs", (READ, b"b", b""), (READWRITE, b"a", b"c"), (WRITE, b"a", b""))
    driver.grant_permission("jobs", READ, b"a", b"c")
    role = driver.ask(AuthRoleGetRequest(role="jobs"), AuthRoleGetResponse)
    found = [(p.permType, p.key, p.range_end) for p in role.perm]
    assert found == [(WRITE, b"a", b""), (READ, b"a", b"c"), (READ, b"b", b"")]
    driver.manage(AuthRoleRevokePermissionRequest(role="jobs", key=b"a", range_end=b"c"))
    role = driver.ask(AuthRoleGetRequest(role="jobs"), AuthRoleGetResponse)
    assert [p.key for p in role.perm] == [b"a", b"b"]


def test_the_role_root_says_that_it_may_everything() -> None:
    driver = AuthDriver()
    driver.add_role("root")
    (permission,) = driver.ask(AuthRoleGetRequest(role="root"), AuthRoleGetResponse).perm
    assert (permission.permType, permission.key, permission.range_end) == (READWRITE, b"", b"\0")


def test_a_deleted_role_is_taken_from_everybody() -> None:
    driver = _driver()
    driver.manage(AuthRoleDeleteRequest(role="jobs"), AuthRoleAddRequest(name="jobs"))
    assert driver.ask(AuthUserGetRequest(name="ann"), AuthUserGetResponse).roles == []


def test_a_user_without_a_password_stays_without() -> None:
    driver = AuthDriver()
    request = AuthUserAddRequest(name="cert", hashedPassword="c2VjcmV0")
    request.options.no_password = True
    driver.manage(request, AuthUserChangePasswordRequest(name="cert", hashedPassword="c2VjcmV0"))
    known = driver.credentials("cert")
    assert (known.exists, known.has_password, known.password_hash) == (True, False, b"")


def test_credentials_grow_with_each_password_and_never_come_back() -> None:
    driver = _driver()
    seen = [driver.credentials("ann").credentials]
    driver.manage(AuthUserChangePasswordRequest(name="ann", hashedPassword="c2VjcmV0"))
    seen.append(driver.credentials("ann").credentials)
    driver.manage(AuthUserDeleteRequest(name="ann"))
    assert driver.credentials("ann").credentials == 0
    driver.add_user("ann", "jobs")
    seen.append(driver.credentials("ann").credentials)
    assert 0 < seen[0] < seen[1] < seen[2]


def test_the_secret_of_tokens_lives_from_enable_to_disable() -> None:
    driver = AuthDriver()
    assert driver.credentials("root").secret == b""
    assert driver.enable() == 0
    assert driver.credentials("root").secret == driver.credentials("unknown").secret == SECRET
    driver.manage(AuthDisableRequest())
    assert driver.credentials("root").secret == b""


def test_everything_is_there_after_a_restart() -> None:
    driver = _driver()
    driver.add_user("gone")
    driver.flush()
    driver.manage(AuthUserDeleteRequest(name="gone"))
    assert driver.enable() == 0
    before = driver.credentials("ann")
    state_hash = driver.machine.state_hash
    driver.restart()
    assert driver.credentials("ann") == before
    assert driver.machine.state_hash == state_hash
    status = driver.ask(AuthStatusRequest(), AuthStatusResponse)
    assert (status.enabled, status.authRevision) == (True, before.auth_revision)
    assert driver.ask(AuthUserListRequest(), AuthUserListResponse).users == ["ann", "root"]
    assert driver.user("ann").readable().intervals == ((b"/jobs/", b"/jobs0"),)


def test_a_member_that_has_restarted_does_the_same_as_others() -> None:
    """Although it has its users in another order."""
    drivers = _driver(), _driver()
    for driver in drivers:
        driver.add_user("Zoe", "jobs")
        driver.flush()
    drivers[0].restart()
    for driver in drivers:
        driver.manage(AuthRoleDeleteRequest(role="jobs"))
        assert driver.enable() == 0
    assert drivers[0].machine.state_hash == drivers[1].machine.state_hash


def test_the_state_hash_covers_users_and_roles() -> None:
    one, other = _driver(), AuthDriver()
    other.add_role("jobs", (READWRITE, b"/jobs/", b"/jobs1"))
    other.add_user("ann", "jobs")
    assert one.machine.applied_index == other.machine.applied_index
    assert one.machine.state_hash != other.machine.state_hash
