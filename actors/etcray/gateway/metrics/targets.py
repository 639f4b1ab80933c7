"""The scrape targets, in the format of Prometheus' HTTP service discovery."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, TypedDict

from etcray.gateway.services.client_urls import deal
from etcray_storage.machine.members import ListedMember
from etcray_storage.protocol.types import MemberId

HISTORY_JOB: Final = "etcray-history"
QUEUES_JOB: Final = "etcray-queues"
CONDITIONS_JOB: Final = "etcray-conditions"
CONDITIONS_TARGETS_MAX: Final = 3
"""Several gateways are asked, since one may be down. Each scrape is a call to the supervisor."""


class Target(TypedDict):
    """The addresses and labels of a target."""

    targets: list[str]
    labels: dict[str, str]


def list_targets(
    cluster: str, members: Iterable[ListedMember], endpoints: Sequence[str], *, has_history: bool
) -> list[Target]:
    """List the targets. Each member is scraped through its assigned gateway. One that has not started has no
    name, and is left out.
    """
    addresses = [endpoint.partition("://")[2] for endpoint in endpoints]
    scheme = endpoints[0].partition("://")[0] if endpoints else ""
    names = {member.id: member.name for member in members}
    through: dict[MemberId, str] = {}
    for address, sharing in zip(
        addresses, deal([(name, id) for id, name in names.items()], len(addresses)), strict=True
    ):
        for member in sharing:
            through.setdefault(member, address)
    targets = [
        _target(cluster, "member", address, f"members/{member:x}", names[member])
        for member, address in through.items()
    ]
    targets += [_target(cluster, "gateway", address, "gateway", address) for address in addresses]
    if has_history and addresses:
        targets.append(_target(cluster, "history", addresses[0], "history", "history", job=HISTORY_JOB))
    if addresses:  # only one, so that a sum counts each queue once
        targets.append(_target(cluster, "queues", addresses[0], "queues", "queues", job=QUEUES_JOB))
    targets += [
        _target(cluster, "conditions", address, "conditions", f"conditions@{address}", job=CONDITIONS_JOB)
        for address in addresses[:CONDITIONS_TARGETS_MAX]
    ]
    for target in targets:
        target["labels"]["__scheme__"] = scheme
    return targets


def _target(cluster: str, role: str, address: str, page: str, instance: str, **more: str) -> Target:
    labels = {"__metrics_path__": f"/metrics/{page}", "instance": instance, "cluster": cluster, "role": role}
    return {"targets": [address], "labels": labels | more}
