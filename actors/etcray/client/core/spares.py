# etcray: pure
"""Keeps the leases of dropped queue handles, so that the next handle of that queue needs no grant.

A *spare* is not renewed: it expires unless another handle in this process takes it.
"""

from __future__ import annotations

from typing import Final

from etcray.client.core import calls, leases, steps
from etcray.client.core.steps import Context, SpareLease, Steps

SPARES_MAX: Final = 256


def add_spare(spares: dict[int, SpareLease], spare: SpareLease) -> bool:
    """False if there is no room. Finalizers call this, so it takes no lock."""
    if has_room := len(spares) < SPARES_MAX:
        spares[spare.granted.id] = spare
    return has_room


def take_spare(context: Context, purpose: tuple[bytes, int], share_max: float) -> Steps[SpareLease | None]:
    """The spare is renewed first if it has used up more than `share_max` of its TTL."""
    spares = context.receipts.spare_leases
    for lease_id, listed in reversed(spares.copy().items()):
        now = context.clock()
        if listed.purpose != purpose and now < listed.deadline:
            continue
        spare = spares.pop(lease_id, None)  # None if another thread was faster
        if spare is None or spare.purpose != purpose or now >= spare.deadline:
            continue
        if now + spare.granted.ttl - spare.deadline <= spare.granted.ttl * share_max:
            return spare
        renewed = yield from steps.send(context, calls.keep_alive(lease_id))
        if leases.continues(spare.granted, renewed):
            return spare._replace(granted=renewed, deadline=now + spare.granted.ttl)
    return None
