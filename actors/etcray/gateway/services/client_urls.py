"""Assigns client URLs to members.

In etcd every member has its own client URLs, and tools query each (`etcdctl endpoint status --cluster`). Here
any gateway serves all members, and their numbers may differ. So members are assigned to gateways in the order
of their names:

- With a gateway for each member, a gateway's URL is its member's.
- Of members that share a gateway, one has the gateway's URL: the leader, if it is among them. The others get
  a port each (`member_ports`). So a client that follows the member list always knows all gateways.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from etcray_storage.protocol.types import MemberId


def deal(members: Iterable[tuple[str, MemberId]], gateways: int) -> list[list[MemberId]]:
    """Return the members of each gateway. A member without a name has not started, and is left out."""
    started = [member for name, member in sorted(members) if name]
    if not started:
        return [[] for _ in range(gateways)]
    return [started[index::gateways] or [started[index % len(started)]] for index in range(gateways)]


def front_of(sharing: Sequence[MemberId], leader: MemberId) -> MemberId:
    """Choose which of the members that share a gateway is listed with its URL. The leader is preferred."""
    return leader if leader in sharing else sharing[0]
