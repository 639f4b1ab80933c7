"""Shares the use of simple tokens between gateways, by way of the members.

A simple token expires when it has not been used for its TTL, at any gateway. So a gateway reports the tokens
that it sees in use to every member, and asks every member before it rejects a token as too old. One member
that knows the token is enough: it survives the loss of the gateway that saw it together with the leader.
Nothing is written to the log, and no leader is needed.
"""

from __future__ import annotations

import asyncio
from itertools import islice
from typing import Final

from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import TIMEOUT, error_by_number
from etcray_storage.protocol.types import MemberId

BATCH_SECONDS: Final = 0.02
"""Reports and questions are gathered for so long."""
BATCH_TOKENS_MAX: Final = 2_048
"""Tokens in one call to a member."""
ANSWER_SECONDS_MAX: Final = 1.0
"""How long a member is waited for. With `BATCH_SECONDS`, this limits the calls in flight."""


class TokenUses:
    """The token reports of one gateway. Unsent ones are bounded by its cached tokens and its open calls."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._unsent: dict[bytes, float] = {}
        """The remaining validity to report, in seconds, by token ID. 0 only asks whether the token is in
        use.
        """
        self._questions: dict[bytes, asyncio.Future[bool | None]] = {}
        """The futures of `is_in_use` for tokens in `_unsent`. The result is None if no member answered."""
        self._is_sending = False

    def report(self, token: bytes, seconds: float) -> None:
        """Report that the token stays valid for at least this long. The next report replaces a lost one."""
        self._unsent[token] = max(seconds, self._unsent.get(token, 0.0))
        if not self._is_sending:
            self._is_sending = True
            self._dispatcher.start(self._send())

    async def is_in_use(self, token: bytes) -> bool:
        """Whether any member considers the token valid. Raises EtcdError if none answers."""
        if token not in self._questions:
            self._questions[token] = asyncio.get_running_loop().create_future()
            self.report(token, 0.0)
        answer = await asyncio.shield(self._questions[token])
        if answer is None:
            raise error_by_number(TIMEOUT.number)
        return answer

    async def _send(self) -> None:
        while self._unsent:
            await asyncio.sleep(BATCH_SECONDS)
            batch = {token: self._unsent.pop(token) for token in list(islice(self._unsent, BATCH_TOKENS_MAX))}
            questions = {token: self._questions.pop(token) for token in batch if token in self._questions}
            self._dispatcher.start(self._exchange(batch, questions))
        self._is_sending = False

    async def _exchange(
        self, batch: dict[bytes, float], questions: dict[bytes, asyncio.Future[bool | None]]
    ) -> None:
        request = api.encode(api.KeepAliveRequest([], tokens=batch))
        otherwise: bool | None = None

        async def ask(member: MemberId) -> None:
            nonlocal otherwise
            reply = await self._call(member, request)
            if reply is not None:
                otherwise = False
                for token in reply.tokens.keys() & questions.keys():
                    questions.pop(token).set_result(True)  # without waiting for a silent member

        try:
            await asyncio.gather(*map(ask, self._dispatcher.members))
        finally:
            while questions:
                questions.popitem()[1].set_result(otherwise)

    async def _call(self, member: MemberId, request: bytes) -> api.KeepAliveReply | None:
        link = self._dispatcher.link(member)
        if link is None:
            return None
        try:
            answer = await self._dispatcher.clock.within(
                ANSWER_SECONDS_MAX, link.call(Kind.KEEP_ALIVE, request)
            )
        except (MemberUnreachableError, TimeoutError):
            return None
        return api.decode_keep_alive_reply(answer)
