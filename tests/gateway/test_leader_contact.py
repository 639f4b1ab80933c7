"""A gateway that is cut off says from whom."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from etcray.gateway.leader_contact import describe_lost_contact


@pytest.mark.parametrize(
    ("silence", "leaders", "advice"),
    [
        (9, [0, 0xAB], "member ab leads, but this gateway does not reach it"),
        (9, [], "this gateway reaches no member"),
        (9, [0], ""),
        (0, [0xAB], ""),
    ],
)
def test_the_advice_after_a_failed_request(silence, leaders, advice):
    statuses = AsyncMock(return_value=[SimpleNamespace(leader=leader) for leader in leaders])
    dispatcher = SimpleNamespace(leader_silence=silence, statuses=statuses)
    assert asyncio.run(describe_lost_contact(dispatcher)).partition(":")[0] == advice
