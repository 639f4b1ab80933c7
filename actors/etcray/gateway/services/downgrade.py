"""Maintenance.Downgrade: validates a downgrade request, but never downgrades.

etcd downgrades by one minor release at a time. The target version is checked as in etcd, with the same
errors. The downgrade itself is refused, because these are etcd's version numbers: etcray is rolled back with
`etcray restart`, and an earlier release of etcd can restore a snapshot.
"""

from __future__ import annotations

import re
from typing import Final

from etcray.gateway.services.context import CLUSTER_VERSION
from etcray_storage.errors import (
    INVALID_DOWNGRADE_TARGET_VERSION,
    WRONG_DOWNGRADE_VERSION_FORMAT,
    Code,
    EtcdError,
    error_by_number,
)
from etcray_storage.proto.rpc_pb2 import DowngradeRequest

VERSION: Final = CLUSTER_VERSION.rpartition(".")[0]

_TARGET: Final = re.compile(r"(\d+)\.(\d+)(\.\d+(-[0-9A-Za-z.-]+)?(\+[0-9A-Za-z.-]+)?)?")
_NOT_HERE: Final = (
    "etcray: downgrades are not supported: `etcdctl snapshot save` writes a file that etcd {} restores"
)


def check(request: DowngradeRequest) -> None:
    """Raises EtcdError, except for a cancellation or the validation of a valid target."""
    if request.action == DowngradeRequest.CANCEL:
        return  # there is none, which is no error
    found = _TARGET.fullmatch(request.version)
    if found is None:
        raise error_by_number(WRONG_DOWNGRADE_VERSION_FORMAT.number)
    major, minor = map(int, VERSION.split("."))
    if (int(found[1]), int(found[2])) != (major, minor - 1):
        raise error_by_number(INVALID_DOWNGRADE_TARGET_VERSION.number)
    if request.action != DowngradeRequest.VALIDATE:
        raise EtcdError(Code.FAILED_PRECONDITION, _NOT_HERE.format(request.version))
