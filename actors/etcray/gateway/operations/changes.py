"""Converts requests for membership changes to the supervisor's goals, and reports their progress."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Final, Literal

import msgspec

from etcray.errors import MembershipError
from etcray.gateway.operations.feed import SupervisorChannel, SupervisorUnreachableError
from etcray.protocol.goals import (
    Add,
    Forecast,
    Goal,
    Lead,
    Promote,
    Remove,
    Replace,
    Resize,
    check_new_name,
    check_voters,
    decode_forecast,
    encode_goal,
    find_member,
)
from etcray.protocol.status import ClusterStatus, decode_status
from etcray.support.documents import decode_json

CHANGE_SECONDS: Final = 600.0
"""A change that takes longer is reported as unfinished. Steps already begun continue."""
POLL_SECONDS: Final = 0.3
"""The interval between progress polls."""


class ChangeRequest(msgspec.Struct, forbid_unknown_fields=True, frozen=True, kw_only=True):
    change: Literal["add", "replace", "remove", "promote", "lead", "resize"]
    member: str = ""
    """The member's name or ID; not for `add` and `resize`."""
    name: str = ""
    """For `add` and `replace`: the new member's name. If it is empty, a name is chosen."""
    learner: bool = False
    """For `add`: do not promote the new member."""
    voters: int = 0
    """For `resize`: 1, 3, 5 or 7."""
    dry_run: bool = False
    """If set, the planned steps are returned, and nothing is changed."""


def decode_change(body: bytes) -> ChangeRequest:
    """Raises msgspec.DecodeError."""
    return decode_json(body, ChangeRequest)


def goal_of(change_request: ChangeRequest, status: ClusterStatus) -> Goal:
    """Raises ClusterError if the request makes no sense."""
    if change_request.change == "resize":
        check_voters(change_request.voters)
        return Resize(change_request.voters)
    if change_request.change == "add":
        return Add(_new_name(change_request.name, status), change_request.learner)
    member = find_member(status, change_request.member).id
    match change_request.change:
        case "replace":
            return Replace(member, _new_name(change_request.name, status))
        case "remove":
            return Remove(member)
        case "promote":
            return Promote(member)
        case "lead":
            return Lead(member)


def _new_name(name: str, status: ClusterStatus) -> str:
    name = name or status.next_name
    if not name:
        raise MembershipError("the supervisor has not loaded the member list yet: retry in a moment")
    check_new_name(status, name)
    return name


async def fetch_forecast(supervisor: SupervisorChannel, goal: Goal) -> Forecast:
    """Raises SupervisorUnreachableError."""
    return decode_forecast(await supervisor.foresee(encode_goal(goal)))


async def progress_lines(
    supervisor: SupervisorChannel, reaching: asyncio.Future[str]
) -> AsyncGenerator[bytes, None]:
    """Yield a line with `doing` whenever the progress changes, and a last one with `done` or `error`. The
    change continues if the client leaves.
    """
    reported = ""
    try:
        while not reaching.done():
            await asyncio.wait([reaching], timeout=POLL_SECONDS)
            doing = decode_status(await supervisor.status()).membership
            if doing not in ("", reported):
                reported = doing
                yield _line({"doing": doing})
        refusal = reaching.result()
    except SupervisorUnreachableError:
        refusal = "the supervisor exited and is restarting: check whether the change was made"
    yield _line({"error": refusal} if refusal else {"done": True})


def _line(fields: dict[str, str | bool]) -> bytes:
    return msgspec.json.encode(fields) + b"\n"
