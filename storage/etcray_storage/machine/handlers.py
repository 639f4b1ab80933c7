# etcray: pure, compiled
"""The handlers of all kinds of commands and reads.

Two tables list three functions for each kind: one decodes the request, one of `access` checks the sender's
permission, and one executes it and returns the response's body. So no kind can lack a permission check.

A `ByUser` around the request names its sender. Without one it is anonymous, except for the leader's own
proposals, which run as `OWN`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, final

import msgspec
from google.protobuf.message import DecodeError

from etcray_storage import errors
from etcray_storage.errors import EtcdError, NoRoomError, error_by_number
from etcray_storage.machine import counters, plain, plain_apply, rate_limits, validate
from etcray_storage.machine.access import Access
from etcray_storage.machine.alarms import Alarms
from etcray_storage.machine.auth import Auth
from etcray_storage.machine.budget import Budget
from etcray_storage.machine.clock import Clock
from etcray_storage.machine.control import ControlRecords
from etcray_storage.machine.leases import Leases
from etcray_storage.machine.members import Members
from etcray_storage.machine.operations import check_put_applies, execute_delete_range, execute_put
from etcray_storage.machine.plain import PlainOperation, PlainTxn
from etcray_storage.machine.queue_space import QueueSpace, puts_into_queue
from etcray_storage.machine.quotas import Quotas
from etcray_storage.machine.source import Source
from etcray_storage.machine.txn import chosen_writes, execute_txn
from etcray_storage.machine.version import Version
from etcray_storage.mvcc.memory import references
from etcray_storage.mvcc.memory.children import find_children
from etcray_storage.mvcc.memory.range import Selection, execute_range, select
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.counter_pb2 import AddRequest
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.proto.rpc_pb2 import (
    AlarmRequest,
    AuthDisableRequest,
    AuthRoleAddRequest,
    AuthRoleDeleteRequest,
    AuthRoleGetRequest,
    AuthRoleGrantPermissionRequest,
    AuthRoleListRequest,
    AuthRoleRevokePermissionRequest,
    AuthStatusRequest,
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
    AuthUserDeleteRequest,
    AuthUserGetRequest,
    AuthUserGrantRoleRequest,
    AuthUserListRequest,
    AuthUserRevokeRoleRequest,
    CompactionRequest,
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
from etcray_storage.protocol import versions, wire
from etcray_storage.protocol.commands import (
    OWN,
    RECONFIGURATIONS,
    ByUser,
    CommandKind,
    LeaseCheckpoint,
    LeaseExpiry,
    Level,
    ReadKind,
    SourceChanges,
    decode_auth_enable,
    decode_by_user,
    decode_lead,
    decode_lease_checkpoint,
    decode_lease_expiry,
    decode_level,
    decode_member_add,
    decode_member_promote,
    decode_member_publish,
    decode_member_remove,
    decode_member_update,
    decode_permission_check,
    decode_prefix_quotas,
    decode_source_changes,
    decode_space_report,
    decode_version,
    encode_level,
)
from etcray_storage.protocol.control import AddRemovals, SetSettings, decode_change
from etcray_storage.protocol.limits import REQUEST_BYTES_MAX
from etcray_storage.protocol.own_keys import QUEUES
from etcray_storage.protocol.types import Index

_TXN_OPS_UNLIMITED = REQUEST_BYTES_MAX
"""In effect no limit, since an operation takes at least a byte. The gateway's limit is not checked again: it
may be set differently on every gateway, and members must not disagree about it."""

_WRAPPERS: Final = frozenset((CommandKind.AS_USER, CommandKind.RECONFIGURE_AS_USER))
_ONLY_OWN: Final = (
    CommandKind.CLUSTER_VERSION,
    CommandKind.SOURCE_CHANGES,
    CommandKind.CONTROL,
    CommandKind.CLOCK_LEAD,
)
"""Only the cluster's own batches may use these, also without authentication. CLUSTER_VERSION stops the member
if the version is too new, and SOURCE_CHANGES writes at revisions of the sender's choice."""
_NOT_PLAIN: Final = frozenset({*_WRAPPERS, *map(int, _ONLY_OWN)})
"""Kinds that a client's command cannot run directly."""
_READ_WRAPPERS: Final = frozenset((ReadKind.AS_USER, ReadKind.KEY_AS_USER))
_OWN: Final = ByUser(OWN, 0, 0, 0, 0, b"")

_Handler = tuple[Callable[[bytes], Any], Callable[[Any], None], Callable[[Any], bytes]]
"""A kind's decoder, permission check and executor."""


@final
class Handlers:
    """Executes commands and reads on the parts of the state."""

    def __init__(
        self,
        store: Store,
        leases: Leases,
        alarms: Alarms,
        members: Members,
        clock: Clock,
        auth: Auth,
        quotas: Quotas,
        version: Version,
        source: Source,
        control: ControlRecords,
    ) -> None:
        self._store = store
        self._leases = leases
        self._alarms = alarms
        self._clock = clock
        self._auth = auth
        self._quotas = quotas
        self._version = version
        self._source = source
        self._control = control
        self._access = Access(auth, store, leases)
        self.budget = Budget(store)
        self.queue_space = QueueSpace(store, alarms, quotas, version)
        self.index = Index(0)
        """The index of the entry being applied."""
        self.may_reconfigure = False
        """Whether the entry being applied may change the membership, and has not done so yet."""
        self.ranges = 0
        """The number of ranges served by this instance; `txns` counts transactions."""
        self.txns = 0
        self._commands = self._all_commands(members)
        self._reads = self._all_reads(members)
        self._by_protobuf: dict[int, _Handler] = {
            CommandKind.TXN: (TxnRequest.FromString, self._access.txn, self._txn)
        }

    def _all_commands(self, members: Members) -> dict[int, _Handler]:
        may, alarms, auth = self._access, self._alarms, self._auth
        return {
            CommandKind.PUT: (_decode_put, may.put, self._put),
            CommandKind.DELETE_RANGE: (DeleteRangeRequest.FromString, may.delete_range, self._delete_range),
            CommandKind.TXN: (_decode_txn, may.txn, self._txn),
            CommandKind.ADD: (AddRequest.FromString, may.add, self._add),
            CommandKind.ADD_WITH_TTL: (AddRequest.FromString, may.add, self._add_with_ttl),
            CommandKind.ADMIT: (AdmitRequest.FromString, may.admit, self._admit),
            CommandKind.EXPIRE_KEYS: (bytes, may.own, self._expire_keys),
            CommandKind.CLOCK_LEAD: (decode_lead, may.own, self._note_lead),
            CommandKind.COMPACT: (CompactionRequest.FromString, may.admin, self._compact),
            CommandKind.ALARM: (AlarmRequest.FromString, may.alarm, alarms.apply),
            CommandKind.LEASE_GRANT: (LeaseGrantRequest.FromString, may.signed_in, self._grant),
            CommandKind.LEASE_REVOKE: (LeaseRevokeRequest.FromString, may.revoke, self._revoke),
            CommandKind.LEASE_EXPIRE: (decode_lease_expiry, may.own, self._expire),
            CommandKind.LEASE_CHECKPOINT: (decode_lease_checkpoint, may.own, self._checkpoint),
            CommandKind.MEMBER_ADD: (decode_member_add, may.admin, members.add),
            CommandKind.MEMBER_PROMOTE: (decode_member_promote, may.admin, members.promote),
            CommandKind.MEMBER_REMOVE: (decode_member_remove, may.admin, members.remove),
            CommandKind.MEMBER_UPDATE: (decode_member_update, may.admin, members.update),
            CommandKind.MEMBER_PUBLISH: (decode_member_publish, may.own, members.publish),
            CommandKind.SPACE: (decode_space_report, may.own, alarms.report_space),
            CommandKind.PREFIX_QUOTAS: (decode_prefix_quotas, may.own, self._quotas.set),
            CommandKind.CLUSTER_VERSION: (decode_version, may.own, self._version.raise_to),
            CommandKind.SOURCE_CHANGES: (decode_source_changes, may.own, self._source_changes),
            CommandKind.CONTROL: (decode_change, may.own, self._change_control),
            CommandKind.AUTH_ENABLE: (decode_auth_enable, may.admin, auth.enable),
            CommandKind.AUTH_DISABLE: (AuthDisableRequest.FromString, may.admin, auth.disable),
            CommandKind.USER_ADD: (AuthUserAddRequest.FromString, may.admin, auth.add_user),
            CommandKind.USER_DELETE: (AuthUserDeleteRequest.FromString, may.admin, auth.delete_user),
            CommandKind.USER_CHANGE_PASSWORD: (
                AuthUserChangePasswordRequest.FromString,
                may.admin,
                auth.change_password,
            ),
            CommandKind.USER_GRANT_ROLE: (
                AuthUserGrantRoleRequest.FromString,
                may.admin,
                auth.grant_role,
            ),
            CommandKind.USER_REVOKE_ROLE: (
                AuthUserRevokeRoleRequest.FromString,
                may.admin,
                auth.revoke_role,
            ),
            CommandKind.ROLE_ADD: (AuthRoleAddRequest.FromString, may.admin, auth.add_role),
            CommandKind.ROLE_DELETE: (AuthRoleDeleteRequest.FromString, may.admin, auth.delete_role),
            CommandKind.ROLE_GRANT_PERMISSION: (
                AuthRoleGrantPermissionRequest.FromString,
                may.admin,
                auth.grant_permission,
            ),
            CommandKind.ROLE_REVOKE_PERMISSION: (
                AuthRoleRevokePermissionRequest.FromString,
                may.admin,
                auth.revoke_permission,
            ),
        }

    def _all_reads(self, members: Members) -> dict[int, _Handler]:
        may, alarms, auth, leases = self._access, self._alarms, self._auth, self._leases
        return {
            ReadKind.RANGE: (_decode_range, may.range, self._range),
            ReadKind.KEY: (_decode_range, may.range, self._range),
            ReadKind.TXN: (_decode_txn, may.txn, self._read_only_txn),
            ReadKind.MEMBER_LIST: (
                MemberListRequest.FromString,
                may.signed_in,
                lambda _request: members.list_body,
            ),
            ReadKind.ALARMS: (AlarmRequest.FromString, may.signed_in, alarms.get),
            ReadKind.LEASE_TIME_TO_LIVE: (
                LeaseTimeToLiveRequest.FromString,
                may.time_to_live,
                leases.time_to_live,
            ),
            ReadKind.LEASE_LEASES: (LeaseLeasesRequest.FromString, may.list_leases, leases.list_all),
            ReadKind.AUTH_STATUS: (AuthStatusRequest.FromString, may.anybody, auth.status),
            ReadKind.USER_GET: (AuthUserGetRequest.FromString, may.get_user, auth.get_user),
            ReadKind.USER_LIST: (AuthUserListRequest.FromString, may.admin, auth.list_users),
            ReadKind.ROLE_GET: (AuthRoleGetRequest.FromString, may.get_role, auth.get_role),
            ReadKind.ROLE_LIST: (AuthRoleListRequest.FromString, may.admin, auth.list_roles),
            ReadKind.CREDENTIALS: (bytes.decode, may.own, auth.get_credentials),
            ReadKind.MAY: (decode_permission_check, may.check, lambda _check: b""),
            ReadKind.READABLE: (bytes, may.signed_in, may.readable),
            ReadKind.CHILDREN: (decode_level, may.signed_in, self._find_children),
            ReadKind.CONTROL: (decode_version, may.own, self._control.newer_than),
        }

    # --- dispatch -----------------------------------------------------------------------------
    def command(self, kind: int, data: bytes, is_own: bool) -> tuple[int, bytes]:
        """The number of the error, or 0, and the response's body."""
        if kind in RECONFIGURATIONS:
            if not self.may_reconfigure:  # it is not in a MEMBERSHIP entry
                return errors.MALFORMED_REQUEST.number, b""
            self.may_reconfigure = False
        if is_own:
            return self._answer_as(_OWN, self._commands, kind, data)
        if kind not in _NOT_PLAIN:
            return self._answer(self._commands, kind, data)
        by = _decode_by_user(data) if kind in _WRAPPERS else None
        if by is None or by.kind in _NOT_PLAIN or (by.kind in RECONFIGURATIONS) != (kind in RECONFIGURATIONS):
            return errors.MALFORMED_REQUEST.number, b""
        return self._answer_as(by, self._commands, by.kind, by.request)

    def unchecked_txn(self, data: bytes, time_ms: int) -> tuple[int, bytes]:
        """This works like `command`, for a transaction. Call it only while no permission, alarm or quota
        could refuse the transaction; it checks the room of queues itself."""
        if self._store.queues.weight and QUEUES in data and self.queue_space.is_crowded():
            return self._answer(self._commands, CommandKind.TXN, data)
        txn = plain.read_txn(data)
        if txn is None:
            return self._answer(self._by_protobuf, CommandKind.TXN, data)
        self.txns += 1
        self._store.begin(time_ms)
        try:
            body = plain_apply.execute_txn(self._store, self._leases, self.budget, txn)
        except EtcdError as refused:
            return refused.number, b""
        self._store.end()
        return 0, self._store.marked(references.TXN, body)

    def read(self, kind: int, data: bytes) -> tuple[int, bytes]:
        """The result has the same form as that of `command`."""
        if kind not in _READ_WRAPPERS:
            return self._answer(self._reads, kind, data)
        by = _decode_by_user(data)
        if (
            by is None
            or by.kind in _READ_WRAPPERS
            or (by.kind == ReadKind.KEY) != (kind == ReadKind.KEY_AS_USER)
        ):
            return errors.MALFORMED_REQUEST.number, b""
        return self._answer_as(by, self._reads, by.kind, by.request)

    def select(self, kind: int, data: bytes, with_count: bool) -> Selection | None:
        """The pairs of a read of kind RANGE. None for any other read, and for one that `read` refuses."""
        by = _decode_by_user(data) if kind == ReadKind.AS_USER else None
        if (kind if by is None else by.kind) != ReadKind.RANGE:
            return None
        self._access.by = by
        try:
            request = RangeRequest.FromString(data if by is None else by.request)
            if self._auth.is_enabled:
                self._access.range(request)
            self._refuse_mixed_read()
            validate.check_range(request)
            selection = select(self._store, request, with_count)
        except (DecodeError, EtcdError):
            return None
        finally:
            self._access.by = None
        self.ranges += 1
        return selection

    def _answer_as(
        self, by: ByUser, handlers: dict[int, _Handler], kind: int, data: bytes
    ) -> tuple[int, bytes]:
        self._access.by = by
        self._store.author = "" if by.user == OWN else by.user
        try:
            return self._answer(handlers, kind, data)
        finally:
            self._access.by = None
            self._store.author = ""

    def _answer(self, handlers: dict[int, _Handler], kind: int, data: bytes) -> tuple[int, bytes]:
        handler = handlers.get(kind)
        if handler is None:
            return errors.MALFORMED_REQUEST.number, b""
        decode, check, execute = handler
        try:
            request = decode(data)
        except (DecodeError, UnicodeDecodeError, msgspec.DecodeError):
            return errors.MALFORMED_REQUEST.number, b""
        try:
            if self._auth.is_enabled:
                check(request)
            return 0, execute(request)
        except NoRoomError as full:
            return full.number, full.prefix
        except EtcdError as refused:
            number = refused.number
        assert number > 0, f"an error without a number came from command or read kind {kind}"
        return number, b""

    # --- commands -----------------------------------------------------------------------------
    def _put(self, request: bytes | PutRequest) -> bytes:
        if (of_queue := self._as_queue_txn(request)) is not None:
            self._check_queue_txn(of_queue)
        else:
            self._refuse_write(needs_space=True)
            if self._quotas.is_limited:
                self._quotas.check_put(request)
        if isinstance(request, bytes):
            self._store.put_plain([request], 0, 1, self._clock.time_ms)
            return b""
        validate.check_put(request)
        check_put_applies(self._store, self._leases, request)
        if request.ignore_value:
            self.budget.charge([], [request], [])
        self._store.begin(self._clock.time_ms)
        body = execute_put(self._store, request)
        self._store.end()
        return self._store.marked(references.PUT, body)

    def _delete_range(self, request: DeleteRangeRequest) -> bytes:
        self._refuse_write(needs_space=False)
        validate.check_delete_range(request)
        if request.range_end:
            self.budget.charge([], [], [request])
        self._store.begin(self._clock.time_ms)
        body = execute_delete_range(self._store, request)
        self._store.end()
        return self._store.marked(references.DELETE_RANGE, body)

    def _txn(self, request: PlainTxn | TxnRequest) -> bytes:
        self.txns += 1
        is_of_queue = self.queue_space.is_in_force() and puts_into_queue(request)
        if is_of_queue:
            self._check_queue_txn(request)
        elif self._quotas.is_limited:
            self._quotas.check_txn(request)
        if isinstance(request, PlainTxn):
            self._refuse_write(needs_space=not is_of_queue and request.has_put())
            self._store.begin(self._clock.time_ms)
            body = plain_apply.execute_txn(self._store, self._leases, self.budget, request)
        else:
            validate.check_txn(request, _TXN_OPS_UNLIMITED)
            self._refuse_write(needs_space=not is_of_queue and validate.has_put(request))
            self._store.begin(self._clock.time_ms)
            body = execute_txn(self._store, self._leases, self.budget, request)
        self._store.end()
        return self._store.marked(references.TXN, body)

    def _as_queue_txn(self, request: bytes | PutRequest) -> TxnRequest | None:
        """The put as a transaction, if `queue_space` decides on it."""
        key = request[2 : wire.plain_put(request)] if isinstance(request, bytes) else request.key
        if not (key.startswith(QUEUES) and self.queue_space.is_in_force()):
            return None
        put = PutRequest.FromString(request) if isinstance(request, bytes) else request
        return TxnRequest(success=[RequestOp(request_put=put)])

    def _check_queue_txn(self, request: PlainTxn | TxnRequest) -> None:
        self._refuse_write(needs_space=False)
        if isinstance(request, PlainTxn):
            self.queue_space.check(plain_apply.chosen_writes(self._store, request))
        else:
            validate.check_txn(request, _TXN_OPS_UNLIMITED)
            self.queue_space.check(chosen_writes(self._store, request))

    def _add_with_ttl(self, request: AddRequest) -> bytes:
        return self._add(request, request.ttl_ms)

    def _add(self, request: AddRequest, ttl_ms: int = 0) -> bytes:
        counters.check(request)
        self._refuse_write(needs_space=False)
        now_ms = self._clock.time_ms if self._version.value >= versions.DEADLINES else None
        receipt, txn = counters.plan(self._store, request, ttl_ms, now_ms)
        if txn is not None:
            self._txn(txn)
        return wire.bytes_field(2, receipt)

    def _admit(self, request: AdmitRequest) -> bytes:
        rate_limits.check(request)
        self._refuse_write(needs_space=False)
        if self._version.value >= versions.LIMITER_PERIODS:
            window, txn = rate_limits.plan(self._store, self._leases, request, self._clock)
        else:
            window, txn = rate_limits.plan_with_one_window(self._store, request, self._clock.time_ms)
        if txn is not None:
            self._txn(txn)
        return wire.bytes_field(2, window) + wire.varint_field(3, self._clock.time_ms)

    def _compact(self, request: CompactionRequest) -> bytes:
        self._refuse_write(needs_space=False)
        self._store.compact(request.revision)
        return b""

    def _grant(self, request: LeaseGrantRequest) -> bytes:
        self._refuse_write(needs_space=not self.queue_space.may_grant(len(self._leases)))
        return self._leases.grant(request, self.index)

    def _revoke(self, request: LeaseRevokeRequest) -> bytes:
        self._refuse_write(needs_space=False)
        self._leases.revoke(request.ID, self._clock.time_ms)
        return b""

    def _expire(self, command: LeaseExpiry) -> bytes:
        self._refuse_write(needs_space=False)
        self._leases.expire(command, self._clock.time_ms)
        return b""

    def _expire_keys(self, _request: bytes) -> bytes:
        self._refuse_write(needs_space=False)
        self._leases.expire_keys()
        return b""

    def _note_lead(self, lead_ms: int) -> bytes:
        self._clock.lead_ms, self._leases.index = lead_ms, self.index
        return b""

    def _checkpoint(self, command: LeaseCheckpoint) -> bytes:
        self._leases.checkpoint(command)
        return b""

    def _source_changes(self, command: SourceChanges) -> bytes:
        self._refuse_write(needs_space=len(command.changes) > 0)
        return self._source.apply(command, self.index, self._clock.time_ms)

    def _change_control(self, change: SetSettings | AddRemovals) -> bytes:
        """No alarm refuses this, because a setting may be what ends the alarm."""
        return self._control.apply(change, self._store.revision, self._clock.time_ms)

    def _refuse_write(self, needs_space: bool) -> None:
        if self._alarms.corrupt:
            raise error_by_number(errors.CORRUPT.number)
        if needs_space and self._alarms.no_space:
            raise error_by_number(errors.NO_SPACE.number)

    # --- reads --------------------------------------------------------------------------------
    def _refuse_mixed_read(self) -> None:
        if self._source.is_catching_up:
            by = self._access.by
            if by is None or by.user != OWN:
                raise error_by_number(errors.CATCHING_UP.number)

    def _range(self, request: PlainOperation | RangeRequest) -> bytes:
        self._refuse_mixed_read()
        self.ranges += 1
        if isinstance(request, PlainOperation):
            return self._store.marked(references.RANGE, plain_apply.read_key(self._store, request.key))
        validate.check_range(request)
        return self._store.marked(references.RANGE, execute_range(self._store, request))

    def _read_only_txn(self, request: PlainTxn | TxnRequest) -> bytes:
        self._refuse_mixed_read()
        if isinstance(request, PlainTxn):
            if not request.is_read_only():
                raise error_by_number(errors.MALFORMED_REQUEST.number)
            return self._store.marked(
                references.TXN, plain_apply.execute_txn(self._store, self._leases, self.budget, request)
            )
        validate.check_txn(request, _TXN_OPS_UNLIMITED)
        if not validate.is_read_only_txn(request):
            raise error_by_number(errors.MALFORMED_REQUEST.number)
        return self._store.marked(
            references.TXN, execute_txn(self._store, self._leases, self.budget, request)
        )

    def _find_children(self, level: Level) -> bytes:
        """List only readable keys; the others are not even counted."""
        intervals = self._access.intervals()
        if intervals is not None:
            level = msgspec.structs.replace(level, intervals=intervals)
        return encode_level(find_children(self._store.index, level))


def _decode_by_user(data: bytes) -> ByUser | None:
    try:
        return decode_by_user(data)
    except msgspec.DecodeError:
        return None


def _decode_put(data: bytes) -> bytes | PutRequest:
    """A `wire.plain_put` stays as it is."""
    return data if wire.plain_put(data) else PutRequest.FromString(data)


def _decode_txn(data: bytes) -> PlainTxn | TxnRequest:
    return plain.read_txn(data) or TxnRequest.FromString(data)


def _decode_range(data: bytes) -> PlainOperation | RangeRequest:
    return plain.read_range(data) or RangeRequest.FromString(data)
