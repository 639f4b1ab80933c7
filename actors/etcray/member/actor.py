"""A member as a Ray actor: the thin shell that gives `Member` its place in the cluster.

The supervisor controls it. Peers, gateways and the history call `exchange`, `call` and `probe`, unless the
transport is `direct`. The actor is a *threaded* one (plain methods, max_concurrency above 1): consensus here
is a mutex and hand-overs between threads, and a call costs half the CPU of one to an asyncio actor. Ray gives
no order between its calls, and may deliver one whose caller has given up. The layers below allow for that.

The supervisor imports this module, too. So the member itself, with DuckDB and Arrow, is imported only in the
member's own process.
"""

from __future__ import annotations

import gc
import os
import time
from typing import TYPE_CHECKING, Final

import ray

from etcray.protocol import member as api
from etcray.protocol.spec import decode_spec
from etcray.support.processes import avoid_oom_killer
from etcray.support.release import VERSION
from etcray.transport.large_replies import Beginning, LargeReplies
from etcray.transport.link import Address
from etcray.transport.ray import joined, takes_pieces
from etcray_storage.types import MemberId

if TYPE_CHECKING:
    from etcray.member.member import Member

COLLECTOR_THRESHOLDS: Final = (50_000, 20, 100)
"""In place of Python's 700, 10, 10. Rows and events wait in lists and rings; where their modules are not
compiled, the collector knows them, and looking through them at every 5,000 is a twentieth of what a member
spends on a put of 1,024 clients."""


def calm_collector() -> None:
    """What is there by now stays: modules, and the keys, which the collector does not know anyway. Applied
    rows and events are many, and none is ever part of a cycle."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*COLLECTOR_THRESHOLDS)


class MemberActor:
    """One member's process. Created by the supervisor, which alone decides where and when."""

    version: Final = VERSION

    def __init__(self, spec: bytes, member_name: str) -> None:
        gc.set_threshold(*COLLECTOR_THRESHOLDS)  # imports leave no garbage either
        from etcray_storage.engine import configure_arrow

        os.umask(0o077)  # what this process writes is for its owner
        avoid_oom_killer()
        configure_arrow()
        from etcray.member.member import Member

        cluster = decode_spec(spec)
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
        """Where all members are; called again whenever one of them was created, or created anew. Members
        that are not known yet, and ones that were removed, may be among them."""
        self._member.connect(addresses)

    def fence(self, incarnations: dict[int, int]) -> None:
        """Ignore messages from earlier incarnations of these members."""
        self._member.fence(incarnations)

    # Each of these three has threads of its own: requests that wait for consensus never keep it from running,
    # nor a gateway from finding the leader.

    @ray.method(concurrency_group="peers")
    def exchange(self, *pieces: bytes) -> bytes | Beginning:
        """Raft messages."""
        return self._answer(pieces)

    @ray.method(concurrency_group="requests")
    def call(self, *pieces: bytes) -> bytes | Beginning:
        """Any other member method."""
        return self._answer(pieces)

    def probe(self, *pieces: bytes) -> bytes | Beginning:
        """The status, for a gateway."""
        return self._answer(pieces)

    def _answer(self, pieces: tuple[bytes, ...]) -> bytes | Beginning:
        reply = self._member.answer(*joined(pieces))
        return self._large_replies.offer(reply) if takes_pieces(pieces) else reply

    def rest(self, number: int, offset: int) -> bytes:
        """A further piece of a large reply."""
        return self._large_replies.rest(number, offset)

    def configure(self, spec: bytes) -> None:
        """Take the quotas and compaction of a newer spec."""
        self._member.configure(decode_spec(spec))

    def member_died(self, member: int) -> None:
        """The supervisor saw a member's process end."""
        self._member.member_died(MemberId(member))

    def propose(self, batch: bytes) -> bytes:
        return api.encode(self._member.propose(batch))

    def transfer_leadership(self, request: bytes) -> bytes:
        return api.encode(self._member.transfer_leadership(request))

    def status(self, after_seconds: float = 0.0) -> bytes:
        """A caller that has it wait learns from Ray at once if the process ends meanwhile."""
        self._large_replies.expire()
        time.sleep(after_seconds)
        return api.encode(self._member.status())

    def stop(self) -> None:
        """Hand over the leadership, write what is applied and close every file. The process is of no use
        afterwards."""
        self._member.close()
