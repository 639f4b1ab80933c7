"""`LocalServer`: one member, its gateway and optionally a history, in this process."""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self

from etcray.errors import NotReadyError
from etcray.gateway.dispatch.dispatcher import OWN_PARTS, Dispatcher
from etcray.gateway.leader_contact import keep_contact
from etcray.member.member import Member
from etcray.protocol.spec import DEFAULT_TIMING, ClientAuth
from etcray.support.durations import Seconds
from etcray.testing.gateway import LocalGateway
from etcray.testing.specs import make_spec
from etcray.transport.memory import MemoryAddress
from etcray.transport.selection import transport_of
from etcray_storage.proto.rpc_pb2 import LeaseTimeToLiveRequest, LeaseTimeToLiveResponse
from etcray_storage.protocol.commands import CommandKind, LeaseExpiry, ReadKind, encode_lease_command

if TYPE_CHECKING:
    from etcray.client import Client

READY_SECONDS_MAX: Final = 60.0
POLL_SECONDS: Final = 0.005
AUTH: Final = ClientAuth(bcrypt_cost=4)
"""The lowest cost, so that tests with users do not wait for password hashes."""
NO_HISTORY: Final = "this test server runs without history: create it with LocalServer(history=True)"


class LocalServer:
    """An empty store of one member that serves the etcd v3 API on a free loopback port, from threads of this
    process. It is ready once it is created. `close`, or the end of a `with` block, deletes its data.

    With `history`, it also keeps past revisions, for SQL and change feeds."""

    host: str
    port: int
    endpoint: str
    """HOST:PORT, for any etcd client."""

    def __init__(self, *, history: bool = False) -> None:
        with ExitStack() as parts:
            directory = tempfile.mkdtemp(prefix="etcray-test-")
            parts.callback(shutil.rmtree, directory)
            spec = make_spec(Path(directory), 1, DEFAULT_TIMING)
            self._member = member = Member(spec, spec.members[0].name)
            parts.callback(member.close)
            self._open_member()
            link = transport_of(spec).async_link(member.spec.id, MemoryAddress(member.answer))
            self._gateway = LocalGateway(spec.cluster_id, lambda: {member.spec.id: link}, client_auth=AUTH)
            parts.enter_context(self._gateway)
            # Clients that a test has left open need no grace time.
            parts.callback(self._gateway.break_connections)
            dispatcher = self._gateway.server.dispatcher
            self._gateway.run(_keep_contact(dispatcher))
            if history:
                from etcray.testing.history import serving_history

                parts.enter_context(serving_history(Path(directory, "history"), member, self._gateway))
            else:
                self._gateway.server.sql.why_absent = NO_HISTORY
            self._parts = parts.pop_all()
        self._is_closed = False
        self.host, self.port, self.endpoint = self._gateway.host, self._gateway.port, self._gateway.address

    def _open_member(self) -> None:
        member, interval = self._member, sys.getswitchinterval()
        try:
            member.open()
        finally:
            sys.setswitchinterval(interval)  # a member tunes its process, but this one is the test's
        member.connect({member.spec.id: MemoryAddress(member.answer)})
        # A new cluster begins at the first version, which lacks some commands, and its leader raises it.
        deadline = time.monotonic() + READY_SECONDS_MAX
        while member.status().cluster_version < member.cluster.upkeep.cluster_version:
            if time.monotonic() > deadline:
                raise NotReadyError(f"the member is not ready after {READY_SECONDS_MAX:.0f} s")
            time.sleep(POLL_SECONDS)

    def client(self, timeout: Seconds = 5.0, user: str | None = None, password: str | None = None) -> Client:
        """A new client, which is closed with the server."""
        from etcray.client import Client

        self._check_open()
        return self._parts.enter_context(Client(self.endpoint, timeout, user=user, password=password))

    def expire_lease(self, lease_id: int) -> None:
        """End a lease now, as if its holder had stopped renewing it. Its keys are deleted when this returns;
        the holder finds out at its next renewal. Raises ValueError if there is no such lease."""
        self._check_open()
        dispatcher, call = self._gateway.server.dispatcher, self._gateway.call
        question = LeaseTimeToLiveRequest(ID=lease_id).SerializeToString()
        reply = call(dispatcher.read, ReadKind.LEASE_TIME_TO_LIVE, question, OWN_PARTS, serializable=False)
        if not LeaseTimeToLiveResponse.FromString(reply.body).grantedTTL:
            raise ValueError(f"there is no lease {lease_id}: it was never granted, or has ended")
        expiry = LeaseExpiry([lease_id], self._member.status().applied_index)
        call(dispatcher.propose, CommandKind.LEASE_EXPIRE, encode_lease_command(expiry), OWN_PARTS)

    def break_connections(self) -> None:
        """Drop every client's connection, with its running requests and watches, as the death of a gateway
        does. The data and the port stay, so clients can connect again at once."""
        self._check_open()
        self._gateway.break_connections()

    def _check_open(self) -> None:
        if self._is_closed:
            raise RuntimeError("the server is closed")

    def close(self) -> None:
        """Stop serving and delete the data. Idempotent."""
        self._is_closed = True
        self._parts.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"LocalServer({self.endpoint!r})"


async def _keep_contact(dispatcher: Dispatcher) -> None:
    dispatcher.start(keep_contact(dispatcher))
