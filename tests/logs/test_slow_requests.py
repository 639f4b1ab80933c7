"""A gateway logs slow requests, with the time of each stage."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import msgspec
import pytest

from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.gateway.dispatch.slow_requests import SLOW_REQUEST_SECONDS, OldestRequest, log_if_slow
from etcray.protocol import member as api
from etcray_storage.proto.rpc_pb2 import PutRequest, RangeRequest
from etcray_storage.protocol.commands import OWN, CommandKind, ReadKind, command_by, read_by
from tests.gateway.local_member import MEMBER_ID, LocalMember

PUT = PutRequest(key=b"/jobs/17\n", value=b"secret").SerializeToString()

Noted = list[dict[str, Any]]


def noted_of(now: float, attempts: int = 1, stages: api.Stages | None = None) -> Noted:
    noted: Noted = []
    oldest = OldestRequest(CommandKind.PUT, PUT, submitted_at=10.0, first_sent_at=10.1, batch=7)
    sent_at = 10.1 if attempts == 1 else 10.3
    log_if_slow(
        lambda event, **fields: noted.append({"event": event, **fields}),
        now,
        oldest,
        sent_at,
        attempts,
        stages,
    )
    return noted


def test_a_quick_request_is_not_noted() -> None:
    assert not noted_of(10.0 + SLOW_REQUEST_SECONDS - 0.01)


def test_the_stages_add_up_to_the_whole() -> None:
    (noted,) = noted_of(11.0, attempts=2, stages={"log": 0.05, "sync": 0.4, "apply": 0.15})
    assert (noted["event"], noted["request"], noted["key"]) == ("slow_request", "put", "/jobs/17\n")
    assert (noted["batch"], noted["attempts"]) == (7, 2)
    stages = ("waiting", "seeking", "log", "sync", "apply", "answer")
    assert [round(noted[stage], 3) for stage in stages] == [0.1, 0.2, 0.05, 0.4, 0.15, 0.1]
    assert round(sum(noted[stage] for stage in stages), 6) == noted["seconds"] == 1.0
    assert "secret" not in str(noted)


def test_a_users_request_is_shown_with_its_user() -> None:
    noted: Noted = []
    for kind, request in (
        command_by(("ann", 1, 0, 0), CommandKind.PUT, PUT),
        read_by(("ann", 1, 0, 0), ReadKind.KEY, RangeRequest(key=b"k").SerializeToString()),
        read_by((OWN, 0, 0, 0), ReadKind.ALARMS, b""),
    ):
        oldest = OldestRequest(kind, request, submitted_at=10.0, first_sent_at=10.1, batch=1)
        log_if_slow(lambda _, **fields: noted.append(fields), 11.0, oldest, 10.1, 1, None)
    seen = [(one["request"], one.get("user"), one.get("key")) for one in noted]
    assert seen == [("put", "ann", "/jobs/17\n"), ("key", "ann", "k"), ("alarms", None, None)]


class SlowMember(LocalMember):
    """Says itself what took it long."""

    async def propose(self, batch: bytes) -> bytes:
        await asyncio.sleep(SLOW_REQUEST_SECONDS + 0.1)
        reply = api.decode_propose_reply(await super().propose(batch))
        return api.encode(msgspec.structs.replace(reply, stages={"sync": 0.3}))


class SilentMember(LocalMember):
    async def read(self, request: bytes) -> bytes:
        await asyncio.sleep(60)
        return request


@pytest.mark.slow
def test_the_dispatcher_notes_slow_requests_and_those_without_an_answer() -> None:
    noted: Noted = []

    async def scenario() -> None:
        for member in (SlowMember(), SilentMember()):
            dispatcher = Dispatcher({MEMBER_ID: member}, random.Random(1))
            dispatcher.router.request_seconds = 2.0
            dispatcher.note = lambda event, **fields: noted.append({"event": event, **fields})
            await dispatcher.propose(CommandKind.PUT, PUT)
            if isinstance(member, SilentMember):
                read = RangeRequest(key=b"a").SerializeToString()
                await asyncio.wait([dispatcher.read(ReadKind.RANGE, read, serializable=False)])
            await dispatcher.stop()

    asyncio.run(scenario())
    slow, silent = noted
    assert (slow["event"], slow["sync"]) == ("slow_request", 0.3)
    assert slow["seconds"] > SLOW_REQUEST_SECONDS
    assert (silent["event"], silent["requests"]) == ("timed_out", 1)
