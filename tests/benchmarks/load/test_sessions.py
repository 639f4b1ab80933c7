"""The audit of the demonstration with many sessions notices each kind of loss."""

from __future__ import annotations

import asyncio

import pytest

from etcray_bench.programs import ViolationError, sessions
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for_async


@pytest.mark.parametrize(
    ("versions", "faults"),
    [
        ([1, 2, 3], {}),
        ([1, 3], {"lost": 1}),
        ([], {"lost": 3}),
        ([1, 2, 1, 3], {"repeated": 1}),
        ([1, 3, 2], {"misordered": 1}),
        ([1, 2, 3, 4], {"unexpected": 1}),
    ],
)
def test_each_fault_of_a_watch_is_counted(versions, faults):
    assert dict(+sessions.faults_of(versions, 3)) == faults


def test_an_audit_fails_after_a_lost_event_or_lease():
    async def scenario(address):
        async with sessions.crowd_of([address], 3, 60) as crowd:
            first = crowd._sessions[0]
            async with crowd.writing(1_000):
                await wait_for_async(lambda: len(first.versions) > 2, "events")
            intact = await crowd.audit()
            del first.versions[0]
            without_event = await crowd.audit()
            await crowd._kv.delete(first.lease_key)
            return intact, without_event, await crowd.audit()

    with ServingGateway() as gateway:
        intact, without_event, without_lease = asyncio.run(scenario(gateway.address))
    intact.check()
    assert (intact.sessions, intact.events) == (3, 3 * intact.writes)
    with pytest.raises(ViolationError, match="events were lost"):
        without_event.check()
    with pytest.raises(ViolationError, match="leases were lost"):
        without_lease.check()
