"""The table of client RPCs: etcd's API as gateways serve it, and etcray's own for counters and limiters.

The JSON routes, the audit log, the log of slow requests and the console's overview are derived from it. A new
RPC needs a row here and a handler in `gateway.services`; a test checks that the two agree.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import ModuleType
from typing import Any, Final, NamedTuple

from etcray_storage.proto import counter_pb2, election_pb2, limiter_pb2, lock_pb2, rpc_pb2
from etcray_storage.protocol.commands import CommandKind, ReadKind


class Rpc(NamedTuple):
    """One RPC."""

    method: str
    json: str
    """Its JSON paths below /v3/, separated by spaces."""
    stem: str = ""
    """The prefix of its message names, if that differs from the method."""
    response: str = ""
    """The prefix of its response's name, if that differs from the request's."""
    client_streams: bool = False
    names_keys: bool = False
    """The request is about keys, which the audit log records."""
    shown_as: str = ""
    """Its name in the overview of latencies; empty if it is not shown there."""
    sent_as: tuple[CommandKind | ReadKind, ...] = ()
    """For a request with a `key`: the commands or reads that carry it to a member unchanged."""


_SERVICES: Final[Mapping[tuple[str, ModuleType], tuple[Rpc, ...]]] = {
    ("etcdserverpb.KV", rpc_pb2): (
        Rpc("Put", "kv/put", names_keys=True, shown_as="put", sent_as=(CommandKind.PUT,)),
        Rpc("Range", "kv/range", names_keys=True, shown_as="range", sent_as=(ReadKind.RANGE, ReadKind.KEY)),
        Rpc("RangeStream", "", "Range", "RangeStream", names_keys=True),
        Rpc("Txn", "kv/txn", names_keys=True, shown_as="txn"),
        Rpc(
            "DeleteRange",
            "kv/deleterange",
            names_keys=True,
            shown_as="delete",
            sent_as=(CommandKind.DELETE_RANGE,),
        ),
        Rpc("Compact", "kv/compaction", "Compaction"),
    ),
    ("etcdserverpb.Watch", rpc_pb2): (Rpc("Watch", "watch", client_streams=True, names_keys=True),),
    ("etcdserverpb.Lease", rpc_pb2): (
        Rpc("LeaseGrant", "lease/grant", shown_as="lease grant"),
        Rpc("LeaseRevoke", "lease/revoke kv/lease/revoke"),
        Rpc("LeaseKeepAlive", "lease/keepalive", client_streams=True),
        Rpc("LeaseTimeToLive", "lease/timetolive kv/lease/timetolive"),
        Rpc("LeaseLeases", "lease/leases kv/lease/leases"),
    ),
    ("etcdserverpb.Cluster", rpc_pb2): (
        Rpc("MemberAdd", "cluster/member/add"),
        Rpc("MemberRemove", "cluster/member/remove"),
        Rpc("MemberUpdate", "cluster/member/update"),
        Rpc("MemberList", "cluster/member/list"),
        Rpc("MemberPromote", "cluster/member/promote"),
    ),
    ("etcdserverpb.Maintenance", rpc_pb2): (
        Rpc("Alarm", "maintenance/alarm"),
        Rpc("Status", "maintenance/status"),
        Rpc("Defragment", "maintenance/defragment"),
        Rpc("Hash", "maintenance/hash"),
        Rpc("HashKV", "maintenance/hashkv"),
        Rpc("Snapshot", "maintenance/snapshot"),
        Rpc("MoveLeader", "maintenance/transfer-leadership"),
        Rpc("Downgrade", "maintenance/downgrade"),
    ),
    ("etcdserverpb.Auth", rpc_pb2): (
        Rpc("AuthEnable", "auth/enable"),
        Rpc("AuthDisable", "auth/disable"),
        Rpc("AuthStatus", "auth/status"),
        Rpc("Authenticate", "auth/authenticate"),
        Rpc("UserAdd", "auth/user/add", "AuthUserAdd"),
        Rpc("UserGet", "auth/user/get", "AuthUserGet"),
        Rpc("UserList", "auth/user/list", "AuthUserList"),
        Rpc("UserDelete", "auth/user/delete", "AuthUserDelete"),
        Rpc("UserChangePassword", "auth/user/changepw", "AuthUserChangePassword"),
        Rpc("UserGrantRole", "auth/user/grant", "AuthUserGrantRole"),
        Rpc("UserRevokeRole", "auth/user/revoke", "AuthUserRevokeRole"),
        Rpc("RoleAdd", "auth/role/add", "AuthRoleAdd"),
        Rpc("RoleGet", "auth/role/get", "AuthRoleGet"),
        Rpc("RoleList", "auth/role/list", "AuthRoleList"),
        Rpc("RoleDelete", "auth/role/delete", "AuthRoleDelete"),
        Rpc("RoleGrantPermission", "auth/role/grant", "AuthRoleGrantPermission"),
        Rpc("RoleRevokePermission", "auth/role/revoke", "AuthRoleRevokePermission"),
    ),
    ("v3lockpb.Lock", lock_pb2): (
        Rpc("Lock", "lock/lock", names_keys=True),
        Rpc("Unlock", "lock/unlock", names_keys=True),
    ),
    ("v3electionpb.Election", election_pb2): (
        Rpc("Campaign", "election/campaign", names_keys=True),
        Rpc("Proclaim", "election/proclaim", names_keys=True),
        Rpc("Leader", "election/leader", names_keys=True),
        Rpc("Observe", "election/observe", "Leader", names_keys=True),
        Rpc("Resign", "election/resign", names_keys=True),
    ),
    ("etcraypb.Counter", counter_pb2): (
        Rpc("Add", "", names_keys=True, sent_as=(CommandKind.ADD,)),
        Rpc("AddWithTtl", "", "Add", names_keys=True, sent_as=(CommandKind.ADD_WITH_TTL,)),
    ),
    ("etcraypb.Limiter", limiter_pb2): (Rpc("Admit", "", names_keys=True, sent_as=(CommandKind.ADMIT,)),),
}


class Method(NamedTuple):
    """An `Rpc` with the classes of its protobuf messages."""

    rpc: Rpc
    request: Any
    response: Any


METHODS: Final[Mapping[str, Method]] = {
    f"/{service}/{rpc.method}": Method(
        rpc,
        getattr(messages, f"{rpc.stem or rpc.method}Request"),
        getattr(messages, f"{rpc.response or rpc.stem or rpc.method}Response"),
    )
    for (service, messages), rpcs in _SERVICES.items()
    for rpc in rpcs
}
"""All RPCs by gRPC path."""
