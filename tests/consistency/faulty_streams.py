"""Links that can be cut while they run, by files (`fault_files`), on either transport.

Each function changes the process in which it is called: a member's, a gateway's. What a cut takes is told to
the sender, as when a connection breaks or a call fails.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from etcray.member.consensus.peers import Peer, Peers
from etcray.protocol.methods import Kind
from etcray.transport.calls import AsyncCallLink
from etcray.transport.direct.async_link import AsyncDirectLink
from etcray.transport.link import MemberUnreachableError
from tests.consistency.fault_files import (
    cut_file,
    gateway_place,
    member_place,
    pass_or_raise,
    snapshots_file,
)


def make_member_streams_faulty(faults: Path, member: int) -> None:
    """What this member sends to its peers, or returns to their calls."""
    here = member_place(member)
    send, release, call = Peer._send, Peer.release, Peers.call

    def is_cut(sender: Peer) -> bool:
        return os.path.exists(cut_file(faults, here, member_place(sender.member)))

    def _send(self: Peer) -> None:
        if is_cut(self):
            self.take_now()
            self.lost()
        else:
            send(self)

    def _release(self: Peer) -> bytes:
        envelope = release(self)
        return b"" if is_cut(self) else envelope

    def call_through_cuts(self: Peers, peer: int, kind: Kind, request: bytes, seconds: float) -> bytes:
        _look(cut_file(faults, here, member_place(peer)))
        answer = call(self, peer, kind, request, seconds)
        if kind == Kind.STREAM_CHUNK:
            with snapshots_file(faults).open("ab") as file:
                file.write(b".")
        _look(cut_file(faults, member_place(peer), here))
        return answer

    Peer._send, Peer.release, Peers.call = _send, _release, call_through_cuts


def make_gateway_streams_faulty(faults: Path, gateway: int) -> None:
    """This gateway's calls to members, and their answers."""
    here = gateway_place(gateway)

    def faulty(call: Any) -> Any:
        async def through_cuts(self: Any, kind: Kind, request: bytes) -> bytes:
            there = member_place(self.member)
            await pass_or_raise(cut_file(faults, here, there), MemberUnreachableError)
            answer = await call(self, kind, request)
            await pass_or_raise(cut_file(faults, there, here), MemberUnreachableError)
            return answer

        return through_cuts

    for link in (AsyncCallLink, AsyncDirectLink):
        link.call = faulty(link.call)


def _look(file: Path) -> None:
    if file.exists():
        raise MemberUnreachableError(f"{file} exists")
