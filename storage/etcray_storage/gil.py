"""How compiled code lets other threads run.

Interpreted code looks, every few instructions, whether another thread wants Python's lock. Compiled code
never does, and keeps the lock until it returns: a loop over a million keys would hold up the heartbeats of
consensus for as long as it takes. But it may call a function that is interpreted, which looks when it begins.
"""

from __future__ import annotations

from typing import Final

EVERY: Final = 1_024
"""Items of a long loop between two calls: fewer than half a millisecond."""


def yield_gil() -> None:
    """Let another thread run if one has waited for long enough. This module is never compiled."""
