"""Members for tests that call them in their own process."""

from __future__ import annotations

from functools import partialmethod

from etcray.member.member import Member
from etcray.protocol.methods import Kind


class BlockingMember(Member):
    """Has a method for each call, which blocks the calling thread."""

    propose = partialmethod(Member.call, Kind.PROPOSE)
    read = partialmethod(Member.call, Kind.READ)
    keep_alive = partialmethod(Member.call, Kind.KEEP_ALIVE)
    relay = partialmethod(Member.call, Kind.RELAY)
    watch = partialmethod(Member.call, Kind.WATCH)
    history = partialmethod(Member.call, Kind.PAST_EVENTS)
    history_rows = partialmethod(Member.call, Kind.HISTORY_ROWS)
    piece = partialmethod(Member.call, Kind.PIECE)
    hash_kv = partialmethod(Member.call, Kind.HASH_KV)
    backup = partialmethod(Member.call, Kind.BACKUP)
    transfer_leadership = partialmethod(Member.call, Kind.TRANSFER_LEADERSHIP)

    def defragment(self, request: bytes = b""):
        return self.call(Kind.DEFRAGMENT, request)
