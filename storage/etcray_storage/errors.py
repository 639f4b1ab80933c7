"""The storage's errors, in two families.

`EtcdError` is an API response: a gRPC code and etcd's own text, because Go clients distinguish errors by
text. The table below is the only place that maps an error to a code. An error from apply is part of the
replicated answer, so it is sent as its number in the table: numbers are never reused and never change their
meaning.

`OperatingError` is for the operator: an unusable directory, a damaged file. Each subclass stands for one
remedy, which its messages state.

A programming error is neither: it is an `assert`, is never caught, and ends the process.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final

from etcray_storage.protocol.own_keys import queue_name

QUEUE_PREFIX_BYTES_MAX: Final = 256
"""An error shows this much of a queue's prefix."""


class Code(IntEnum):
    """gRPC status codes, by their number on the wire."""

    OK = 0
    CANCELED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class EtcdError(Exception):
    """An error response of the API. Errors in this module's table have a `number` above 0. An error that is
    raised in only one place (an unknown method, a bad frame) is created there, with number 0."""

    def __init__(self, code: Code, message: str, number: int = 0) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.number = number

    def __reduce__(self) -> tuple[type[EtcdError], tuple[Code, str, int]]:
        return (EtcdError, (self.code, self.message, self.number))


_BY_NUMBER: dict[int, EtcdError] = {}


def _define(number: int, code: Code, message: str) -> EtcdError:
    assert number not in _BY_NUMBER, f"error number {number} is taken by {_BY_NUMBER[number].message}"
    assert all(e.message != message for e in _BY_NUMBER.values()), f"error text {message!r} is defined twice"
    error = EtcdError(code, message, number)
    _BY_NUMBER[number] = error
    return error


def error_by_number(number: int) -> EtcdError:
    """The table's entry as a fresh exception (a shared one would collect tracebacks).
    A number from a newer member that this version does not know becomes Unknown."""
    known = _BY_NUMBER.get(number)
    if known is None:
        return EtcdError(Code.UNKNOWN, f"etcdserver: error number {number} of a newer member", number)
    return EtcdError(known.code, known.message, known.number)


# The numbers up to 63 follow the order of etcd's own list of errors.
EMPTY_KEY: Final = _define(1, Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND: Final = _define(2, Code.INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED: Final = _define(3, Code.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED: Final = _define(4, Code.INVALID_ARGUMENT, "etcdserver: lease is provided")
TOO_MANY_OPS: Final = _define(5, Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
DUPLICATE_KEY: Final = _define(6, Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
INVALID_CLIENT_API_VERSION: Final = _define(
    7, Code.INVALID_ARGUMENT, "etcdserver: invalid client api version"
)
INVALID_SORT_OPTION: Final = _define(8, Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
COMPACTED: Final = _define(9, Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
FUTURE_REV: Final = _define(10, Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
NO_SPACE: Final = _define(11, Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
LEASE_NOT_FOUND: Final = _define(12, Code.NOT_FOUND, "etcdserver: requested lease not found")
LEASE_EXIST: Final = _define(13, Code.FAILED_PRECONDITION, "etcdserver: lease already exists")
LEASE_TTL_TOO_LARGE: Final = _define(14, Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
WATCH_CANCELED: Final = _define(15, Code.CANCELED, "etcdserver: watch canceled")
MEMBER_EXIST: Final = _define(16, Code.FAILED_PRECONDITION, "etcdserver: member ID already exist")
PEER_URL_EXIST: Final = _define(17, Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
MEMBER_NOT_ENOUGH_STARTED: Final = _define(
    18, Code.FAILED_PRECONDITION, "etcdserver: re-configuration failed due to not enough started members"
)
MEMBER_BAD_URLS: Final = _define(19, Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
MEMBER_NOT_FOUND: Final = _define(20, Code.NOT_FOUND, "etcdserver: member not found")
MEMBER_NOT_LEARNER: Final = _define(
    21, Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member"
)
LEARNER_NOT_READY: Final = _define(
    22, Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member which is in sync with leader"
)
TOO_MANY_LEARNERS: Final = _define(
    23, Code.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster"
)
CLUSTER_ID_MISMATCH: Final = _define(24, Code.FAILED_PRECONDITION, "etcdserver: cluster ID mismatch")
REQUEST_TOO_LARGE: Final = _define(25, Code.INVALID_ARGUMENT, "etcdserver: request is too large")
REQUEST_TOO_MANY_REQUESTS: Final = _define(26, Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
ROOT_USER_NOT_EXIST: Final = _define(27, Code.FAILED_PRECONDITION, "etcdserver: root user does not exist")
ROOT_ROLE_NOT_EXIST: Final = _define(
    28, Code.FAILED_PRECONDITION, "etcdserver: root user does not have root role"
)
USER_ALREADY_EXIST: Final = _define(29, Code.FAILED_PRECONDITION, "etcdserver: user name already exists")
USER_EMPTY: Final = _define(30, Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
USER_NOT_FOUND: Final = _define(31, Code.FAILED_PRECONDITION, "etcdserver: user name not found")
ROLE_ALREADY_EXIST: Final = _define(32, Code.FAILED_PRECONDITION, "etcdserver: role name already exists")
ROLE_NOT_FOUND: Final = _define(33, Code.FAILED_PRECONDITION, "etcdserver: role name not found")
ROLE_EMPTY: Final = _define(34, Code.INVALID_ARGUMENT, "etcdserver: role name is empty")
AUTH_FAILED: Final = _define(
    35, Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password"
)
PERMISSION_NOT_GIVEN: Final = _define(36, Code.INVALID_ARGUMENT, "etcdserver: permission not given")
PERMISSION_DENIED: Final = _define(37, Code.PERMISSION_DENIED, "etcdserver: permission denied")
ROLE_NOT_GRANTED: Final = _define(38, Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user")
PERMISSION_NOT_GRANTED: Final = _define(
    39, Code.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role"
)
AUTH_NOT_ENABLED: Final = _define(40, Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
INVALID_AUTH_TOKEN: Final = _define(41, Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
INVALID_AUTH_MGMT: Final = _define(42, Code.INVALID_ARGUMENT, "etcdserver: invalid auth management")
AUTH_OLD_REVISION: Final = _define(43, Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")
NO_LEADER: Final = _define(44, Code.UNAVAILABLE, "etcdserver: no leader")
NOT_LEADER: Final = _define(45, Code.FAILED_PRECONDITION, "etcdserver: not leader")
LEADER_CHANGED: Final = _define(46, Code.UNAVAILABLE, "etcdserver: leader changed")
NOT_CAPABLE: Final = _define(47, Code.FAILED_PRECONDITION, "etcdserver: not capable")
STOPPED: Final = _define(48, Code.UNAVAILABLE, "etcdserver: server stopped")
TIMEOUT: Final = _define(49, Code.UNAVAILABLE, "etcdserver: request timed out")
TIMEOUT_DUE_TO_LEADER_FAIL: Final = _define(
    50, Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure"
)
TIMEOUT_DUE_TO_CONNECTION_LOST: Final = _define(
    51, Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to connection lost"
)
TIMEOUT_WAIT_APPLIED_INDEX: Final = _define(
    52, Code.UNAVAILABLE, "etcdserver: request timed out, waiting for the applied index took too long"
)
UNHEALTHY: Final = _define(53, Code.UNAVAILABLE, "etcdserver: unhealthy cluster")
CORRUPT: Final = _define(54, Code.DATA_LOSS, "etcdserver: corrupt cluster")
NOT_SUPPORTED_FOR_LEARNER: Final = _define(
    55, Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner"
)
BAD_LEADER_TRANSFEREE: Final = _define(56, Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
WRONG_DOWNGRADE_VERSION_FORMAT: Final = _define(
    57, Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format"
)
INVALID_DOWNGRADE_TARGET_VERSION: Final = _define(
    58, Code.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version"
)
CLUSTER_VERSION_UNAVAILABLE: Final = _define(
    59, Code.FAILED_PRECONDITION, "etcdserver: cluster version not found during downgrade"
)
DOWNGRADE_IN_PROCESS: Final = _define(
    60, Code.FAILED_PRECONDITION, "etcdserver: cluster has a downgrade job in progress"
)
NO_INFLIGHT_DOWNGRADE: Final = _define(61, Code.FAILED_PRECONDITION, "etcdserver: no inflight downgrade job")
CANCELED: Final = _define(62, Code.CANCELED, "etcdserver: request canceled")
DEADLINE_EXCEEDED: Final = _define(63, Code.DEADLINE_EXCEEDED, "etcdserver: context deadline exceeded")

# Errors that etcd's own list does not have.
SESSION_EXPIRED: Final = _define(
    64, Code.UNAVAILABLE, "etcray: the gateway's session expired before its request was applied"
)
MALFORMED_REQUEST: Final = _define(65, Code.INVALID_ARGUMENT, "etcray: the request cannot be decoded")
INTERNAL: Final = _define(66, Code.INTERNAL, "etcray: internal error in a member; see `etcray logs`")
TOO_MUCH_READ: Final = _define(
    67,
    Code.RESOURCE_EXHAUSTED,
    "etcray: the transaction would read more than 256 MiB of keys and values; use a limit or smaller ranges",
)
TOO_MUCH_DELETED: Final = _define(
    68, Code.RESOURCE_EXHAUSTED, "etcray: the request would delete more than 1 GiB of keys; delete in parts"
)
READ_ONLY: Final = _define(
    69, Code.FAILED_PRECONDITION, "etcray: this cluster is a read-only copy (--follow); write to its source"
)
SUPERSEDED_CLUSTER: Final = _define(
    70,
    Code.FAILED_PRECONDITION,
    "etcray: this cluster is superseded, and a restore would lose its writes; see `etcray status`",
)
CATCHING_UP: Final = _define(
    71, Code.UNAVAILABLE, "etcray: this copy (--follow) is still fetching the keys of its source"
)
_CURE: Final = (
    "let workers finish its items, or delete its dead letters, results or seen keys, or raise the quota with "
    "`etcray config set`"
)
NO_ROOM: Final = _define(72, Code.RESOURCE_EXHAUSTED, f"etcray: no room in a queue: {_CURE}")


class NoRoomError(EtcdError):
    """NO_ROOM for one queue. The body of the replicated answer is `prefix`, that of the queue's keys."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix[:QUEUE_PREFIX_BYTES_MAX]
        name = queue_name(self.prefix)
        super().__init__(NO_ROOM.code, f"etcray: no room in queue {name!r}: {_CURE}", NO_ROOM.number)

    def __reduce__(self) -> tuple[Any, ...]:
        return (NoRoomError, (self.prefix,))


def error_of_answer(number: int, body: bytes) -> EtcdError:
    """The error of a command that has failed."""
    return NoRoomError(body) if number == NO_ROOM.number and body else error_by_number(number)


class OperatingError(Exception):
    """A problem with a machine, directory or file. Raise a subclass, which implies the operator's remedy."""


class DataDirectoryError(OperatingError):
    """The data directory cannot be used as it is: wrong cluster, wrong member, newer version, not
    writable. Nothing in it was changed. The message names the directory and the way out."""


class DataDirectoryInUseError(DataDirectoryError):
    """Another process holds the directory's lock. Stop that process first."""


class StorageBusyError(OperatingError):
    """A file's lock is held elsewhere, or file descriptors ran out. Nothing was changed; retry later."""


class StorageCorruptError(OperatingError):
    """A file of this member is damaged or shorter than its high-water mark. The member must not vote:
    it has to be rebuilt from its peers."""


class QuarantinedError(StorageCorruptError):
    """The directory may have lost votes or acknowledged entries, so no member may vote from it again. Replace
    the member by one with a new ID and an empty directory."""


class StorageFatalError(OperatingError):
    """A write or sync failed. What is on disk is unknown until the next start, so the process must
    end without acknowledging anything."""


STORAGE_FAILURES: Final = (StorageCorruptError, StorageFatalError)
"""The only errors with which a read stops a member: its files are damaged, or in an unknown state."""


class StorageMemoryError(OperatingError):
    """The system had no memory for a statement, which had no effect."""


class StorageFullError(OperatingError):
    """No space was left for a write that was not acknowledged. What was stored before is intact."""


class ForeignFileError(OperatingError):
    """Another program's file is invalid or damaged. Nothing was changed. The message describes the problem;
    the caller adds the file's name."""


class ListenError(OperatingError):
    """A gateway cannot listen on its address. The message names host and port and the way out."""
