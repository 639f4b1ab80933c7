"""Checks that this gateway can reach the leader, which may fail while the members reach it."""

from __future__ import annotations

import asyncio
from typing import Final

from etcray.gateway.dispatch.dispatcher import Dispatcher

QUIET_SECONDS: Final = 2.0
"""After this long without a reply from the leader, the gateway polls it or its relay, with the same
timeout."""
POLL_SECONDS: Final = 0.5


async def keep_contact(dispatcher: Dispatcher) -> None:
    """Keeps `Dispatcher.leader_silence` short while the leader can be reached, also without clients. The
    calls also make the transport notice and replace a dropped connection. Runs until it is cancelled."""
    while True:
        await asyncio.sleep(POLL_SECONDS)
        if dispatcher.leader_silence >= QUIET_SECONDS:
            router = dispatcher.router
            await dispatcher.status_of(router.relay() or router.leader, QUIET_SECONDS)
        if dispatcher.leader_silence >= QUIET_SECONDS:
            await asyncio.gather(*(dispatcher.status_of(one, QUIET_SECONDS) for one in dispatcher.members))
            await asyncio.sleep(dispatcher.router.relays.pause_seconds)


async def describe_lost_contact(dispatcher: Dispatcher) -> str:
    """Explain a failed request if this gateway is cut off from the leader. Otherwise return an empty
    string.
    """
    statuses = await dispatcher.statuses()
    if dispatcher.leader_silence < QUIET_SECONDS:
        return ""
    if not statuses:
        return "this gateway reaches no member: see `etcray status`"
    if leader := next((status.leader for status in statuses if status.leader), None):
        return f"member {leader:x} leads, but this gateway does not reach it: check the network between them"
    return ""
