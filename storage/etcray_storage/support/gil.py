"""Lets compiled code yield the GIL.

Interpreted code checks every few instructions whether another thread wants the GIL. Compiled code never does,
so a loop over a million keys would delay Raft's heartbeats until it ends. Calling an interpreted function
triggers that check.
"""

from __future__ import annotations

from typing import Final

EVERY: Final = 1_024
"""Loop iterations between two calls of `yield_gil`: less than half a millisecond."""


def yield_gil() -> None:
    """Let another thread run if one has waited for long enough. This module is never compiled."""
