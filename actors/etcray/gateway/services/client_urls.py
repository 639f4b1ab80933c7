"""Which client URL is which member's.

In etcd every member has client URLs of its own, and tools ask each of them for itself (`etcdctl endpoint
status --cluster`). Here any gateway serves for all members, and there may be more or fewer of them. So the
members are dealt out to the gateways, in the order of their names:

- With a gateway for each member, a gateway's URL is its member's.
- Members that share a gateway have one port of their own each (`member_ports`), all but one. That one is the
  leader, if it is among them, and the gateway's URL is its URL: so whoever follows the list always knows
  all gateways.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from etcray_storage.types import MemberId


def deal(members: Iterable[tuple[str, MemberId]], gateways: int) -> list[list[MemberId]]:
    """For whom each gateway stands. Members come with their names; one that has none has not started yet."""
    started = [member for name, member in sorted(members) if name]
    if not started:
        return [[] for _ in range(gateways)]
    return [started[index::gateways] or [started[index % len(started)]] for index in range(gateways)]


def front_of(sharing: Sequence[MemberId], leader: MemberId) -> MemberId:
    """Whose URL is that of the gateway which these members share."""
    return leader if leader in sharing else sharing[0]
