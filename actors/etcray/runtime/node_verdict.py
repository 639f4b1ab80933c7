# etcray: pure
"""The verdict about a node that Ray lists. The supervisor, a launcher and each link to a member apply these
same rules to the evidence that they have. `raylets` makes the probes.

    present --a probe fails--> doubted --they keep failing--> silent <--> missed --> lost

Any answer makes the node present again, unless it has ended.
"""

from __future__ import annotations

from enum import Enum
from math import inf
from typing import Final

LOST_SECONDS: Final = 60.0
"""A missed node is lost after this long where `--replace-after` is unknown or off."""


class Contact(Enum):
    """The result of one probe."""

    ANSWERS = 1
    SILENT = 2
    """The node may be cut off, and its actors may still run."""
    ENDED = 3
    """The node's machine is reachable, and no longer runs this raylet."""


class State(Enum):
    PRESENT = 1
    """An actor on the node answers, or its raylet accepts a connection, or it has not been probed."""
    DOUBTED = 2
    """Probes have only just begun to fail."""
    SILENT = 3
    """The node gets no new actor. Its actors may only be cut off, so they are not killed: Ray would deliver
    the kill just when the network is back."""
    MISSED = 4
    """Silent, and the observer knows that it is not itself the one that is cut off. Only this time counts
    towards `--replace-after`."""
    LOST = 5
    """Missed for `--replace-after`, or one of its disks has appeared elsewhere. It may still return."""
    ENDED = 6
    """Its machine has started Ray again, so its actors are dead."""


class Verdict:
    """The state of one node. Times are seconds on the observer's clock."""

    def __init__(self, doubt_seconds: float = 0.0) -> None:
        """The node is silent once probes have failed for `doubt_seconds`."""
        self._doubt_seconds = doubt_seconds
        self._was_reached = False
        self.state = State.PRESENT
        self.answered_at = self.returned_at = -inf
        self.failing_since: float | None = None
        self.missed_since: float | None = None

    @property
    def is_silent(self) -> bool:
        return self.state in (State.SILENT, State.MISSED, State.LOST)

    @property
    def is_given_up(self) -> bool:
        return self.state in (State.LOST, State.ENDED)

    @property
    def is_cut(self) -> bool:
        """Whether to hold back calls; see `transport.reachability`. A firewall may always block the raylet's
        port and still let calls to actors pass, so the raylet must have answered before."""
        return self.is_silent and self._was_reached

    def probed(self, contact: Contact, began_at: float, now: float) -> None:
        if contact is Contact.ENDED:
            self.state = State.ENDED
        elif contact is Contact.ANSWERS:
            self._was_reached = True
            self.answered(now)
        elif self.state is State.PRESENT:
            self.failing_since = began_at
            self.state = State.DOUBTED if self._doubt_seconds else State.SILENT
        elif self.state is State.DOUBTED and self.silent_seconds(now) >= self._doubt_seconds:
            self.state = State.SILENT

    def answered(self, at: float) -> None:
        """An answer from before the first failed probe changes nothing."""
        self.answered_at = max(self.answered_at, at)
        if self.state is not State.ENDED and self.failing_since is not None and at >= self.failing_since:
            self.returned_at = at if self.is_silent else self.returned_at
            self.state, self.failing_since, self.missed_since = State.PRESENT, None, None

    def count(self, now: float, replace_after: float, *, is_missed: bool) -> None:
        """`is_missed` says whether a silence counts now. If it does not, the time begins again."""
        if not (is_missed and self.is_silent):
            self.missed_since = None
            self.state = State.SILENT if self.state is State.MISSED else self.state
        elif self.missed_since is None:
            self.missed_since = now
            self.state = State.MISSED if self.state is State.SILENT else self.state
        elif now - self.missed_since >= (replace_after or LOST_SECONDS):
            self.state = State.LOST

    def give_up(self) -> None:
        if self.is_silent:
            self.state = State.LOST

    def silent_seconds(self, now: float) -> float:
        return 0.0 if self.failing_since is None else now - self.failing_since
