# etcray: pure, compiled
"""Permission checks, made for each command and read when it is executed.

The tables in `handlers` name one of these methods for each kind. It takes the decoded request, and raises the
error that denies it. With authentication disabled they are not called.

The decisions are etcd's, including these less obvious ones:

- A transaction needs permission for all its compares and both branches, whichever runs.
- Attaching a lease to a key needs write permission for all keys that already have the lease. So do revoking
  and renewing it. Listing its keys needs read permission for them.
- A JWT with an old auth revision still works for root-only operations, which check a role and not a
  permission.

Stricter than etcd: a JWT from before its user's last password change is always refused.
"""

from __future__ import annotations

from typing import Any, Final, final

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine import plain
from etcray_storage.machine.auth import Auth, Rights
from etcray_storage.machine.key_set import OPEN_END
from etcray_storage.machine.leases import Leases
from etcray_storage.machine.plain import PlainOperation, PlainTxn
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.counter_pb2 import AddRequest
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.proto.rpc_pb2 import (
    AlarmRequest,
    AuthRoleGetRequest,
    AuthUserGetRequest,
    DeleteRangeRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import OWN, ByUser, PermissionCheck, Readable, Right, encode_auth

LEASE_WRITERS_MAX: Final = 10_000
"""The size limit of `_lease_writers`, which is cleared when it is full."""

_NO_RIGHTS: Final = Rights(False, [])


@final
class Access:
    """The sender of the current request, and the checks of its permissions."""

    def __init__(self, auth: Auth, store: Store, leases: Leases) -> None:
        self._auth = auth
        self._store = store
        self._leases = leases
        self.by: ByUser | None = None
        """None for an anonymous request."""
        self._lease_writers: dict[int, str] = {}
        """This caches, for each lease, a user who may write all its keys. An entry is valid until another
        user attaches a key."""
        self._lease_revision = 0
        """The auth revision for which `_lease_writers` is valid."""

    # --- identity -----------------------------------------------------------------------------
    def signed_in(self, _request: Any) -> None:
        """Require an authenticated user. Raises USER_EMPTY, or the token's error."""
        by = self.by
        if by is None or not by.user:
            raise error_by_number(by.refusal if by is not None and by.refusal else errors.USER_EMPTY.number)
        if by.refusal:
            raise error_by_number(by.refusal)
        if by.user == OWN:
            return
        credentials = self._auth.credentials(by.user)
        if by.credentials and by.credentials != credentials:
            raise error_by_number(errors.INVALID_AUTH_TOKEN.number)
        if by.auth_revision and by.auth_revision < credentials:
            raise error_by_number(errors.AUTH_OLD_REVISION.number)

    def anybody(self, _request: Any) -> None:
        """Allow anonymous requests, but refuse an invalid token."""
        if self.by is not None and (self.by.refusal or self.by.user):
            self.signed_in(None)

    def admin(self, _request: Any) -> None:
        """Raises USER_NOT_FOUND, or PERMISSION_DENIED for a user without the role root."""
        self.signed_in(None)
        if self._may_everything():
            return
        assert self.by is not None, "nobody was signed in"
        known = self._auth.rights(self.by.user)
        raise error_by_number((errors.USER_NOT_FOUND if known is None else errors.PERMISSION_DENIED).number)

    def own(self, _request: Any) -> None:
        """Allow only the cluster's own components."""
        if self.by is None or self.by.user != OWN:
            raise error_by_number(errors.PERMISSION_DENIED.number)

    def _may_everything(self) -> bool:
        """Whether the authenticated user has all permissions."""
        if self.by is None or self.by.user == OWN:
            return True
        rights = self._auth.rights(self.by.user)
        return rights is not None and rights.is_root

    def _rights(self) -> Rights | None:
        """The user's rights; None for root. Raises AUTH_OLD_REVISION, or PERMISSION_DENIED for an unknown
        user."""
        self.signed_in(None)
        by = self.by
        if by is None or by.user == OWN:
            return None
        if by.auth_revision and by.auth_revision < self._auth.revision:
            raise error_by_number(errors.AUTH_OLD_REVISION.number)
        rights = self._auth.rights(by.user) or _NO_RIGHTS
        return None if rights.is_root else rights

    # --- keys ---------------------------------------------------------------------------------
    def to_read(self, key: bytes, range_end: bytes) -> None:
        rights = self._rights()
        if rights is not None and not rights.readable.holds(key, range_end):
            raise error_by_number(errors.PERMISSION_DENIED.number)

    def to_write(self, key: bytes, range_end: bytes) -> None:
        rights = self._rights()
        if rights is not None and not rights.writable.holds(key, range_end):
            raise error_by_number(errors.PERMISSION_DENIED.number)

    def put(self, request: bytes | PutRequest) -> None:
        """Check a put. A `request` of type bytes is a serialized `wire.plain_put`."""
        if isinstance(request, bytes):
            self.to_write(request[2 : wire.plain_put(request)], b"")
        else:
            self._put(request.key, request.lease, request.prev_kv)

    def _put(self, key: bytes, lease: int, wants_previous: bool) -> None:
        self.to_write(key, b"")
        if lease and not self._leases.is_shared(lease):
            self._to_attach(lease)
        if wants_previous:
            self.to_read(key, b"")

    def add(self, request: AddRequest) -> None:
        self._put(request.key, 0, wants_previous=True)
        self._put(request.receipt_key, request.lease, wants_previous=True)

    def admit(self, request: AdmitRequest) -> None:
        self._put(request.key, 0, wants_previous=True)

    def delete_range(self, request: DeleteRangeRequest) -> None:
        self.to_write(request.key, request.range_end)
        if request.prev_kv:
            self.to_read(request.key, request.range_end)

    def range(self, request: PlainOperation | RangeRequest) -> None:
        self.to_read(request.key, b"" if isinstance(request, PlainOperation) else request.range_end)

    def txn(self, request: PlainTxn | TxnRequest) -> None:
        """An empty transaction needs no permission, not even authentication."""
        self.anybody(None)
        if isinstance(request, PlainTxn):
            for plain_compare in request.compares:
                self.to_read(plain_compare.key, plain_compare.range_end)
            for operation in request.success + request.failure:
                self._plain_operation(operation)
            return
        for compare in request.compare:
            self.to_read(compare.key, compare.range_end)
        for op in request.success:
            self._operation(op)
        for op in request.failure:
            self._operation(op)

    def _plain_operation(self, operation: PlainOperation) -> None:
        if operation.nested is not None:
            self.txn(operation.nested)
        elif operation.range_request:
            self.range(RangeRequest.FromString(operation.range_request))
        elif operation.kind == plain.RANGE:
            self.to_read(operation.key, b"")
        elif operation.kind == plain.PUT:
            self._put(operation.key, operation.lease, operation.prev_kv)
        else:
            self.to_write(operation.key, b"")

    def _operation(self, op: RequestOp) -> None:
        if op.HasField("request_range"):
            self.range(op.request_range)
        elif op.HasField("request_put"):
            self.put(op.request_put)
        elif op.HasField("request_delete_range"):
            self.delete_range(op.request_delete_range)
        elif op.HasField("request_txn"):
            self.txn(op.request_txn)

    # --- leases -------------------------------------------------------------------------------
    def revoke(self, request: LeaseRevokeRequest) -> None:
        self._to_write_keys(request.ID)

    def _to_write_keys(self, lease: int) -> None:
        """Require write permission for all keys of a lease."""
        self.signed_in(None)
        if not self._may_everything():
            self._all_of(self._store.index.attached(lease), Right.WRITE)

    def _all_of(self, keys: list[bytes], right: Right) -> None:
        """Require the right for all keys. Stops at the first denial, since a lease may have very many."""
        rights = self._rights() if keys else None
        if rights is None:
            return
        open_keys = rights.writable if right == Right.WRITE else rights.readable
        if not open_keys.holds(b"\0", OPEN_END) and not all(open_keys.holds(key, b"") for key in keys):
            raise error_by_number(errors.PERMISSION_DENIED.number)

    def _to_attach(self, lease: int) -> None:
        """This works like `_to_write_keys`, with a cache, since a lease may get thousands of keys one after
        another."""
        writers = self._lease_writers
        if self._lease_revision != self._auth.revision or len(writers) >= LEASE_WRITERS_MAX:
            self._lease_revision = self._auth.revision
            writers.clear()
        user = "" if self.by is None else self.by.user
        if writers.get(lease) != user:
            writers.pop(lease, None)
            self._to_write_keys(lease)
            writers[lease] = user

    def time_to_live(self, request: LeaseTimeToLiveRequest) -> None:
        self.signed_in(None)
        if request.keys and not self._may_everything():
            self._all_of(self._store.index.attached(request.ID), Right.RANGE)

    def list_leases(self, _request: Any) -> None:
        self.signed_in(None)
        if not self._may_everything():
            for lease in self._store.index.leases():
                self._all_of(self._store.index.attached(lease), Right.RANGE)

    # --- everything else ----------------------------------------------------------------------
    def alarm(self, request: AlarmRequest) -> None:
        if request.action == AlarmRequest.GET:
            self.signed_in(None)
        else:
            self.admin(None)

    def get_user(self, request: AuthUserGetRequest) -> None:
        """Every user may read their own record."""
        self.signed_in(None)
        if self.by is None or self.by.user != request.name:
            self.admin(None)

    def get_role(self, request: AuthRoleGetRequest) -> None:
        """A user may read the roles that they have."""
        self.signed_in(None)
        if self.by is None or not self._auth.has_role(self.by.user, request.role):
            self.admin(None)

    def check(self, check: PermissionCheck) -> None:
        """A gateway's check for a call that is neither a command nor a read."""
        if check.right == Right.RANGE:
            self.to_read(check.key or b"\0", check.range_end)
        elif check.right == Right.WRITE:
            self.to_write(check.key or b"\0", check.range_end)
        elif check.right == Right.SIGNED_IN:
            self.signed_in(None)
        elif check.right == Right.RENEW:
            self._to_write_keys(check.lease)
        else:
            self.admin(None)

    def readable(self, _request: bytes) -> bytes:
        """An encoded `Readable`."""
        intervals = self.intervals()
        return encode_auth(Readable(intervals is None, intervals or (), self._auth.revision))

    def intervals(self) -> tuple[tuple[bytes, bytes], ...] | None:
        """The key intervals that the user may read, as in `Readable`; None for all keys."""
        rights = self._rights() if self._auth.is_enabled else None
        return None if rights is None else rights.readable.intervals()
