"""A Raft message as a row of the table `messages`, for real and simulated runs alike."""

from __future__ import annotations

from enum import StrEnum
from typing import assert_never

import msgspec

from etcray.raft import messages as raft
from etcray_bench.results.records import TracedMessage


class Kind(StrEnum):
    """The values of `TracedMessage.kind`."""

    PRE_VOTE = "pre_vote"
    PRE_VOTE_RESPONSE = "pre_vote_response"
    VOTE = "vote"
    VOTE_RESPONSE = "vote_response"
    APPEND = "append"
    HEARTBEAT = "heartbeat"
    APPEND_RESPONSE = "append_response"
    """It also answers a heartbeat and a snapshot."""
    SNAPSHOT = "snapshot"
    TIMEOUT_NOW = "timeout_now"


def traced(
    message: raft.Message, *, sender: str, receiver: str, sent: float, received: float | None
) -> TracedMessage:
    """The row of a message between the members of these names."""
    kind, index, is_refusal = _content(message)
    return TracedMessage(
        sent_seconds=sent,
        received_seconds=received,
        sender=sender,
        receiver=receiver,
        kind=kind.value,
        term=message.term,
        index=index,
        entries=len(message.entries) if isinstance(message, raft.AppendRequest) else 0,
        bytes=len(msgspec.msgpack.encode(message)),
        is_refusal=is_refusal,
    )


def _content(message: raft.Message) -> tuple[Kind, int, bool]:
    """The kind, the last index that the message is about, and whether it refuses."""
    match message:
        case raft.AppendRequest():
            kind = Kind.APPEND if message.entries else Kind.HEARTBEAT
            return kind, message.previous_index + len(message.entries), False
        case raft.AppendResponse():
            return Kind.APPEND_RESPONSE, message.rejected or message.match, message.rejected != 0
        case raft.PreVoteRequest():
            return Kind.PRE_VOTE, message.last_index, False
        case raft.PreVoteResponse():
            return Kind.PRE_VOTE_RESPONSE, 0, not message.granted
        case raft.VoteRequest():
            return Kind.VOTE, message.last_index, False
        case raft.VoteResponse():
            return Kind.VOTE_RESPONSE, 0, not message.granted
        case raft.InstallSnapshotRequest():
            return Kind.SNAPSHOT, message.meta.index, False
        case raft.TimeoutNow():
            return Kind.TIMEOUT_NOW, message.last_index, False
        case _:
            assert_never(message)
