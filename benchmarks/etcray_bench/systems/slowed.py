"""Members whose disk, or whose answers to their peers, can be made slow while they run.

Their actor takes the place of `MemberActor` through the factories that a launch takes, so the product knows
nothing of it. Only processes of such members import it, and the one that launches them.

A slow disk is a pause before each write to the log's files, in the thread that does it: where a slow sync
would pause it too. A slow peer pauses before it takes the messages of another member.
"""

from __future__ import annotations

import os
import time
from typing import Any

import msgspec
import ray

from etcray.member.actor import MemberActor
from etcray.member.member import Member
from etcray.protocol.spec import ClusterSpec


class Delays:
    """Of this process. Changed by a call of the actor's, read by the threads that wait."""

    disk_seconds = 0.0
    peer_seconds = 0.0


class SlowedMember(Member):
    """A real member that may let its peers wait."""

    def hear(self, envelope: bytes) -> bytes | None:
        time.sleep(Delays.peer_seconds)
        return super().hear(envelope)


class SlowedMemberActor(MemberActor):
    """A real member's actor, with one call more."""

    def __init__(self, spec: bytes, member_name: str) -> None:
        super().__init__(spec, member_name)
        cluster = msgspec.msgpack.decode(spec, type=ClusterSpec)
        node = ray.get_runtime_context().get_node_id()
        self._member = SlowedMember(cluster, member_name, ray_node=node)
        write = os.pwritev

        def write_slowly(*arguments: Any) -> int:
            time.sleep(Delays.disk_seconds)
            return write(*arguments)

        os.pwritev = write_slowly  # the log may be compiled: no function of its own can be replaced

    def slow(self, disk_ms: float, peer_ms: float) -> None:
        """From now on, until the next call."""
        Delays.disk_seconds = disk_ms / 1e3
        Delays.peer_seconds = peer_ms / 1e3


def slowed_member_class() -> type[Any]:
    """For `Cluster.launch_with`."""
    return SlowedMemberActor
