"""The Ray actor that runs a `Member`.

The supervisor controls it. Peers, gateways and the history call `exchange`, `call` and `probe`, unless the
transport is `direct`. It is a threaded actor (plain methods, max_concurrency above 1), because consensus is
built on a mutex and threads, and a call costs half the CPU of a call to an asyncio actor. Ray does not order
its calls, and may deliver one whose caller has given up; the layers below allow for that.

The supervisor imports this module too, so `Member`, with DuckDB and Arrow, is imported only in the actor.
"""

from __future__ import annotations

import gc
import os
import time
from typing import TYPE_CHECKING, Final

import ray
from msgspec.msgpack import decode

from etcray.protocol import member as api
from etcray.protocol.logged_settings import fixed_in
from etcray.protocol.methods import Kind
from etcray.protocol.spec import Hints, Overrides, decode_spec
from etcray.support.processes import avoid_oom_killer, raise_open_files_limit
from etcray.support.release import VERSION
from etcray.transport.large_replies import Beginning, LargeReplies
from etcray.transport.link import Address
from etcray.transport.ray import joined
from etcray_storage.protocol.types import MemberId

if TYPE_CHECKING:
    from etcray.member.member import Member

COLLECTOR_THRESHOLDS: Final = (50_000, 20, 100)
"""Garbage collector thresholds, instead of Python's 700, 10, 10. Uncompiled, the buffered rows and events are
tracked objects; scanning them every 5,000 allocations takes 5 % of a member's CPU under 1,024 clients."""


def calm_collector() -> None:
    """Exclude everything loaded so far from garbage collection, and collect rarely from now on. Applied rows
    and events are many, and never part of a cycle."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*COLLECTOR_THRESHOLDS)


class MemberActor:
    """One member's process. Created by the supervisor, which alone decides where and when."""

    version: Final = VERSION
    _description = "etcray: member"  # Ray calls `repr` to report an error of the constructor

    def __init__(self, spec: bytes, member_name: str) -> None:
        gc.set_threshold(*COLLECTOR_THRESHOLDS)  # imports leave no garbage either
        from etcray_storage.files.engine import configure_arrow

        os.umask(0o077)  # only the owner may read this process's files
        avoid_oom_killer()
        raise_open_files_limit()
        configure_arrow()
        from etcray.member.member import Member

        cluster = decode_spec(spec)
        self.fixed_settings = api.encode(fixed_in(cluster))
        gc.freeze()
        self._member: Member = Member(cluster, member_name, ray_node=ray.get_runtime_context().get_node_id())
        self._large_replies = LargeReplies()
        kind = "read replica" if self._member.spec.is_replica else "member"
        self._description = f"etcray {cluster.name}: {kind} {member_name}"

    def __repr__(self) -> str:
        """Shown in Ray's dashboard."""
        return self._description

    def open(self) -> bytes:
        """Recover from disk. Raises OperatingError if the directory cannot be used."""
        self._member.open()
        calm_collector()
        return self.status()

    def set_streams(self, addresses: dict[int, Address]) -> None:
        """Set the members' addresses; called again whenever one is created or restarted. They may include
        members that are not yet known here, or were removed."""
        self._member.connect(addresses)

    def fence(self, incarnations: dict[int, int]) -> None:
        """Ignore messages from earlier incarnations of these members."""
        self._member.fence(incarnations)

    # These three methods have separate thread pools, so that requests which wait for consensus block neither
    # Raft messages nor a gateway's search for the leader.

    @ray.method(concurrency_group="peers")
    def exchange(self, *pieces: bytes) -> bytes | Beginning:
        """Deliver Raft messages."""
        return self._answer(pieces)

    @ray.method(concurrency_group="requests")
    def call(self, *pieces: bytes) -> bytes | Beginning:
        """Call any other member method."""
        return self._answer(pieces)

    def probe(self, *pieces: bytes) -> bytes | Beginning:
        """Return the status to a gateway."""
        return self._answer(pieces)

    def _answer(self, pieces: tuple[bytes, ...]) -> bytes | Beginning:
        return self._large_replies.offer(self._member.answer(*joined(pieces)))

    def rest(self, number: int, offset: int) -> bytes:
        """A further piece of a large reply."""
        return self._large_replies.rest(number, offset)

    def set_overrides(self, overrides: bytes) -> None:
        """Apply the settings that need no quorum."""
        self._member.set_overrides(decode(overrides, type=Overrides))

    def store_hints(self, hints: bytes, overrides: bytes) -> None:
        """Keep what the next start needs before it has a quorum."""
        self._member.store_hints(decode(hints, type=Hints), decode(overrides, type=Overrides))

    def member_died(self, member: int) -> None:
        """The supervisor saw a member's process end."""
        self._member.member_died(MemberId(member))

    def propose(self, batch: bytes) -> bytes:
        return api.encode(self._member.call(Kind.PROPOSE, batch))

    @ray.method(concurrency_group="requests")
    def unmatched_prefixes(self, prefixes: list[str]) -> list[str] | None:
        """See `reads.prefixes.unmatched`."""
        from etcray.member.reads.prefixes import unmatched

        return unmatched(prefixes, lambda request: self._member.call(Kind.READ, request))

    def transfer_leadership(self, request: bytes) -> bytes:
        return api.encode(self._member.call(Kind.TRANSFER_LEADERSHIP, request))

    def status(self, after_seconds: float = 0.0) -> bytes:
        """With `after_seconds` this is a long poll: Ray fails it immediately if the process dies
        meanwhile."""
        self._large_replies.expire()
        time.sleep(after_seconds)
        return api.encode(self._member.status())

    def stop(self) -> None:
        """Transfer the leadership, flush and close all files. The actor cannot be used afterwards."""
        self._member.close()
