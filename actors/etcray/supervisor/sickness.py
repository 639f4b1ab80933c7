# etcray: pure
"""Decides when a member that runs, but does not work, is restarted and when it is given up.

A member is sick if it reports a stall (`member.watchdog`), or if neither the supervisor nor the leader hears
from it. It is restarted once, which cures a stuck thread. If it stays sick, or cannot open again, it counts
as missing since its sickness began, and is replaced like a member whose machine has failed.

Time counts only while another member leads and is well. So a fault that all members share restarts none.
"""

from __future__ import annotations

from typing import Final

RESTART_AFTER_SECONDS: Final = 20.0
RESTART_AFTER_ELECTION_TIMEOUTS: Final = 10.0
"""A member is restarted once it has been sick for the longer of these times."""
CURED_SECONDS: Final = 120.0
"""A restarted member that is sick again within this time is not restarted again. It exceeds the time in which
a member notices any stall with the default timeouts."""


class Sickness:
    """One member's sickness, across its processes."""

    def __init__(self) -> None:
        self._since: float | None = None
        self._restarted_until: float | None = None
        self.missing_since: float | None = None
        """This is set once a restart has not helped."""
        self._restarted_at = 0.0

    @property
    def is_sick(self) -> bool:
        return self._since is not None

    @property
    def was_restarted(self) -> bool:
        return self._restarted_until is not None

    def observe(self, now: float, is_sick: bool, election_seconds: float) -> bool:
        """Returns whether to restart the member now."""
        if not is_sick:
            self._since = self.missing_since = None
            if self._restarted_until is not None and now >= self._restarted_until:
                self._restarted_until = None
            return False
        if self._since is None:
            self._since = now
        seconds = max(RESTART_AFTER_SECONDS, RESTART_AFTER_ELECTION_TIMEOUTS * election_seconds)
        if now < max(self._since, self._restarted_at) + seconds:
            return False
        is_first, self._restarted_until = not self.was_restarted, now + CURED_SECONDS
        if is_first:
            self._restarted_at = now
        else:
            self.missing_since = self._since
        return is_first
