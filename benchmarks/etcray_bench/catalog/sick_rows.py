"""The rows of the failover matrix: who is sick, with what, and which combinations do not exist."""

from __future__ import annotations

from typing import Final

from etcray_bench.systems.spec import ETCD

ALL: Final = "all"
MEMBERS: Final = ("leader", "follower", "relay", "replica")
EVERY_MEMBER: Final = "every-member"
WHO: Final = (*MEMBERS, "gateway", "history", "supervisor", EVERY_MEMBER)

CONTROL: Final = "syncs-200ms"
DISK_FAULTS: Final = ("hung-writes", "hung-reads", "slow-disk")
LEADER_FAULTS: Final = ("stuck-timer", "cut-outbound")
"""These add a second thread, and the other direction, for the role in which they matter most."""
FAULTS: Final = (
    *DISK_FAULTS,
    "stuck-thread",
    "stuck-timer",
    "stopped",
    "tenth-core",
    "cut-one-way",
    "cut-outbound",
    "cut-pair",
    CONTROL,
)


def is_row(who: str, fault: str) -> bool:
    return (who == EVERY_MEMBER) == (fault == CONTROL) and (who == "leader" or fault not in LEADER_FAULTS)


def why_not(system: str, who: str, fault: str) -> str:
    """Why a row does not apply to this system; empty if it does."""
    if who in ("gateway", "supervisor") and fault in DISK_FAULTS:
        return "it has no database"
    if (who, fault) == ("follower", "cut-pair"):
        return "the leader's row has this pair"
    if system != ETCD:
        return ""
    if who in ("relay", "gateway", "history", "supervisor"):
        return "etcd has no such role"
    if fault == "hung-reads":
        return "etcd maps its database into memory"
    return "etcd's goroutines have no threads of their own" if fault.startswith("stuck-") else ""
