"""What a new watch costs, and what it may deliver, while permissions change and the store is compacted.

Gateways run on one event loop, over a real state machine. Each call and each reply is delayed at random.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.direct_stream import GatheredResponses
from etcray.gateway.http.request_head import HeaderFields
from etcray.gateway.server import GatewayServer
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.proto.auth_pb2 import Permission
from etcray_storage.protocol.commands import By
from etcray_storage.protocol.types import ClusterId
from tests.gateway.local_member import CLUSTER_ID, MEMBER_ID, LocalMember
from tests.gateway.watch_calls import WATCH
from tests.suites import seeds
from tests.waiting import WAIT_SECONDS

ROOT: By = ("root", 0, 0, 0)
ANN: By = ("ann", 0, 0, 0)
KEYS = (b"a", b"b")
TURNS = (0, 0, 2, 10, 60)
"""A delay, in iterations of the event loop."""


async def pause(turns: int) -> None:
    for _ in range(turns):
        await asyncio.sleep(0)


async def until(is_reached: Callable[[], object]) -> None:
    async with asyncio.timeout(WAIT_SECONDS):
        while not is_reached():
            await asyncio.sleep(0)


class SlowLink:
    """Counts the calls. Its polls end only with an event, as those of release 0.3 do within a second."""

    def __init__(self, member: LocalMember, rng: random.Random) -> None:
        self._member, self._rng = member, rng
        self.calls: Counter[Kind] = Counter()

    async def call(self, kind: Kind, request: bytes) -> bytes:
        self.calls[kind] += 1
        await pause(self._rng.choice(TURNS))
        if kind is Kind.WATCH:
            after = api.decode_watch_poll(request).after_revision
            await until(lambda: self._member.machine.revision > after)
        reply = await self._member.call(kind, request)
        await pause(self._rng.choice(TURNS))
        return reply


class Stream:
    """A client that reads every response at once."""

    def __init__(self, server: GatewayServer, by: By | None) -> None:
        self._gathered = GatheredResponses(self._read)
        call = CallInfo(WATCH, HeaderFields([]))
        call.by = by
        self._session = server._router.direct_stream_handlers[WATCH](call, self._gathered)
        self.responses: list[rpc.WatchResponse] = []

    def _read(self) -> None:
        self.responses += map(rpc.WatchResponse.FromString, self._gathered.messages)
        self._gathered.messages.clear()

    async def ask(self, key: bytes, start: int) -> Stream:
        await until(lambda: not self._session.is_busy())
        create = rpc.WatchCreateRequest(key=key, start_revision=start)
        self._session.take(rpc.WatchRequest(create_request=create).SerializeToString())
        return self

    @property
    def revisions(self) -> list[int]:
        return [event.kv.mod_revision for response in self.responses for event in response.events]

    @property
    def is_cancelled(self) -> bool:
        return any(response.canceled for response in self.responses)


class World:
    def __init__(self, seed: int, gateways: int) -> None:
        self.rng = random.Random(seed)
        self.member = LocalMember()
        self.links = [SlowLink(self.member, self.rng) for _ in range(gateways)]
        self.servers = [
            GatewayServer(ClusterId(CLUSTER_ID), {MEMBER_ID: x}, [], self.rng) for x in self.links
        ]
        for index, server in enumerate(self.servers):
            server.dispatcher.set_gateways(gateways, index)
        self.is_enabled = False
        self.granted: set[bytes] = set()
        self.compacted = 0
        self.written: dict[int, bytes] = {}
        self.last_allowed: dict[tuple[By | None, bytes], int] = {}
        """The store's revision when a user last had the permission for a key."""

    async def call(self, server: GatewayServer, method: str, request: Any) -> bytes:
        call = CallInfo(f"/etcdserverpb.{method}", HeaderFields([]))
        call.by = ROOT
        return await server._router.unary_handlers[f"/etcdserverpb.{method}"](
            request.SerializeToString(), call
        )

    def allows(self, by: By | None, key: bytes) -> bool:
        return not self.is_enabled or by == ROOT or (by == ANN and key in self.granted)

    async def put(self, server: GatewayServer, key: bytes) -> int:
        await self.call(server, "KV/Put", rpc.PutRequest(key=key))
        self.written[self.member.machine.revision] = key
        self._note_permissions()
        return self.member.machine.revision

    async def compact(self, server: GatewayServer) -> None:
        if self.member.machine.revision > self.compacted:
            self.compacted = self.member.machine.revision
            await self.call(server, "KV/Compact", rpc.CompactionRequest(revision=self.compacted))

    async def switch_auth(self, server: GatewayServer) -> None:
        await self.call(
            server, "Auth/AuthDisable" if self.is_enabled else "Auth/AuthEnable", rpc.AuthEnableRequest()
        )
        self.is_enabled = not self.is_enabled
        self._note_permissions()

    async def switch_permission(self, server: GatewayServer, key: bytes) -> None:
        if key in self.granted:
            revoke = rpc.AuthRoleRevokePermissionRequest(role="own", key=key)
            await self.call(server, "Auth/RoleRevokePermission", revoke)
        else:
            grant = rpc.AuthRoleGrantPermissionRequest(name="own", perm=Permission(key=key))
            await self.call(server, "Auth/RoleGrantPermission", grant)
        self.granted ^= {key}
        self._note_permissions()

    def _note_permissions(self) -> None:
        for by in (None, ANN, ROOT):
            self.last_allowed |= {(by, k): self.member.machine.revision for k in KEYS if self.allows(by, k)}


@asynccontextmanager
async def running(seed: int, gateways: int) -> AsyncIterator[World]:
    """With the users root and ann, and without authentication."""
    world = World(seed, gateways)
    first = world.servers[0]
    try:
        await world.call(first, "Auth/RoleAdd", rpc.AuthRoleAddRequest(name="own"))
        for name, role in (("root", "root"), ("ann", "own")):
            await world.call(
                first, "Auth/UserAdd", rpc.AuthUserAddRequest(name=name, options={"no_password": True})
            )
            await world.call(first, "Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user=name, role=role))
        for server in world.servers:
            await world.put(server, b"a")
        yield world
        assert not any(server.dispatcher.failed.done() for server in world.servers)
    finally:
        for server in world.servers:
            await server.stop(0.0)


@pytest.mark.parametrize("gateways", [1, 2])
@pytest.mark.parametrize("by", [None, ANN], ids=["open", "users"])
def test_a_new_watch_calls_no_member_if_the_gateway_has_its_events(by: By | None, gateways: int) -> None:
    async def run() -> None:
        async with running(0, gateways) as world:
            server, calls = world.servers[0], world.links[0].calls
            if by is not None:
                for key in KEYS:
                    await world.switch_permission(server, key)
                await world.switch_auth(server)
            first = await Stream(server, by).ask(b"a", 0)
            await until(lambda: first.responses)
            calls.clear()
            for offset in (-1, 0, 1, None) * 3:
                await world.put(server, b"b")
                revision = await world.put(server, b"b")
                stream = await Stream(server, by).ask(b"b", 0 if offset is None else revision + offset)
                await until(lambda stream=stream: stream.responses)
                last = await world.put(server, b"b")
                await until(lambda stream=stream, last=last: last in stream.revisions)
                assert stream.revisions == list(
                    range(last if offset is None else revision + offset, last + 1)
                )
            assert calls.keys() <= {Kind.WATCH, Kind.PROPOSE, Kind.READ, Kind.CHECKED_READ}
            reads = calls[Kind.READ] + calls[Kind.CHECKED_READ]
            assert reads == (0 if gateways == 1 else 3), "only for the current revision"

    asyncio.run(run())


async def _watch(
    world: World, server: GatewayServer, is_informed: bool
) -> tuple[Stream, By | None, bytes, int]:
    """`is_informed`: this gateway has answered all auth commands and compactions."""
    rng, revision = world.rng, world.member.machine.revision
    by, key = rng.choice([None, ANN, ANN, ROOT]), rng.choice(KEYS)
    start = rng.choice([0, revision + 1, max(1, revision - rng.randrange(6))])
    stream = await Stream(server, by).ask(key, start)
    if not start or rng.random() < 0.5:
        await until(lambda: stream.responses)
        created = stream.responses[0]
        if world.allows(by, key) or is_informed or not start:
            assert created.canceled != world.allows(by, key)
        if not start:
            assert created.header.revision == revision, "an answered write would be a new event"
        elif is_informed and start < world.compacted:
            await until(lambda: stream.is_cancelled)
            assert not stream.revisions
    return stream, by, key, start or revision + 1


@pytest.mark.parametrize("seed", seeds(12, long=600))
def test_no_event_reaches_a_user_who_has_lost_the_permission(seed: int) -> None:
    async def run() -> None:
        async with running(seed, 1 + seed % 2) as world:
            rng, admin, watches = world.rng, world.servers[0], []

            def check() -> None:
                for stream, by, key, _ in watches:
                    assert max(stream.revisions, default=0) <= world.last_allowed[by, key], (by, key)

            for _ in range(120):
                server, chance = rng.choice(world.servers), rng.random()
                if chance < 0.35:
                    await world.put(server, rng.choice(KEYS))
                elif chance < 0.7:
                    watches.append(await _watch(world, server, server is admin))
                elif chance < 0.85:
                    await world.switch_permission(admin, rng.choice(KEYS))
                elif chance < (0.89 if world.is_enabled else 0.95):
                    await world.switch_auth(admin)
                elif chance >= 0.95:
                    await world.compact(admin)
                check()
            last = {key: await world.put(admin, key) for key in KEYS}
            for stream, by, key, start in watches:
                await until(lambda s=stream, k=key: s.is_cancelled or last[k] in s.revisions)
                expected = [at for at, written in world.written.items() if written == key and at >= start]
                assert stream.revisions == expected[: len(stream.revisions)]
                assert stream.is_cancelled or world.allows(by, key)
                assert by != ROOT or not any(response.cancel_reason for response in stream.responses)
            check()

    asyncio.run(run())
