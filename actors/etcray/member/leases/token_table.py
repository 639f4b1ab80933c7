"""The expiry times of auth tokens, as gateways report them: see `gateway.auth.token_uses`.

Every member has its own table, in memory only. It is not replicated, and no command depends on it.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Mapping
from typing import Final

TOKENS_MAX: Final = 200_000
"""Above it, the token whose last report is the oldest is dropped."""


class TokenTable:
    """Thread-safe."""

    def __init__(self) -> None:
        self._ends_at: OrderedDict[bytes, float] = OrderedDict()
        """By token ID, in the order of their last reports."""
        self._lock = threading.Lock()

    def exchange(self, tokens: Mapping[bytes, float], now: float) -> dict[bytes, float]:
        """Keep each token valid for at least the given seconds; 0 only looks the token up. Returns the
        remaining seconds of each given token that is valid."""
        table = self._ends_at
        with self._lock:
            for token, seconds in tokens.items():
                if seconds > 0:
                    table[token] = max(table.pop(token, now), now + seconds)
            while table and (len(table) > TOKENS_MAX or next(iter(table.values())) <= now):
                table.popitem(last=False)
            return {token: left for token in tokens if (left := table.get(token, now) - now) > 0}
