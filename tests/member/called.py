"""Members for tests that call them in their own process."""

from __future__ import annotations

from etcray.member.member import Member
from etcray.protocol.member import KeepAliveReply, ProposeReply, ReadReply, WatchEvents
from etcray.support.waiters import run


class BlockingMember(Member):
    """Answers what gateways ask on the thread that asks, which waits."""

    def read(self, encoded_request: bytes) -> ReadReply:
        return run(self.read_later(encoded_request))

    def keep_alive(self, encoded_request: bytes) -> KeepAliveReply:
        return run(self._require_open().replica.calls.keep_alive(encoded_request))

    def relay(self, encoded_request: bytes) -> ProposeReply | ReadReply | KeepAliveReply:
        return run(self.relay_later(encoded_request))

    def watch(self, encoded_poll: bytes) -> WatchEvents:
        return run(self._require_open().watching.watch(encoded_poll))
