"""The methods of `Cluster` that change its membership or its leader."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Final

from etcray.errors import ClusterNotFoundError, MembershipError, NotReadyError
from etcray.protocol import goals
from etcray.protocol.status import ClusterStatus, MemberReport
from etcray.runtime import ray_connection
from etcray.runtime.ray_connection import RaySession
from etcray.runtime.ray_runtime import STATUS_SECONDS
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.errors import BAD_LEADER_TRANSFEREE

CHANGE_SECONDS: Final = 120.0
"""The default timeout of a membership change, including the time for a new member to catch up."""
PROGRESS_SECONDS: Final = 5.0
"""The minimum interval between two reports of the same step."""

Teller = Callable[[str], None]
"""A progress callback, called with a description of each slow step."""


def silent(_step: str) -> None:
    """The default progress callback."""


def free_name(status: Callable[[], ClusterStatus], seconds: float) -> str:
    """An unused name for a new member. Just after the start, the supervisor may not have loaded the member
    list yet; raises MembershipError if that takes longer than `seconds`."""
    deadline = time.monotonic() + seconds
    while not (name := status().next_name):
        if time.monotonic() > deadline:
            raise MembershipError("the supervisor has not loaded the member list yet: is there a leader?")
        time.sleep(0.1)
    return name


class Membership(ABC):
    """Each change is a goal that the supervisor works towards."""

    name: str

    @property
    @abstractmethod
    def _supervisor(self) -> Any: ...

    @property
    @abstractmethod
    def _session(self) -> RaySession: ...

    @abstractmethod
    def status(self) -> ClusterStatus: ...

    def resize(
        self, voters: int, *, timeout: Seconds = CHANGE_SECONDS, tell: Teller = silent
    ) -> ClusterStatus:
        """Resize the running cluster to 1, 3, 5 or 7 voters, one member at a time. New members join as
        learners and are promoted once they have caught up.

        Like all membership changes, this waits until it is done and calls `tell` with each step. Repeating
        `resize` resumes an unfinished change. Raises MembershipError if the change is impossible or takes
        longer than `timeout` seconds.
        """
        goals.check_voters(voters)
        return self._reach(goals.Resize(voters), timeout, tell)

    def add_member(
        self,
        name: str | None = None,
        *,
        learner: bool = False,
        timeout: Seconds = CHANGE_SECONDS,
        tell: Teller = silent,
    ) -> MemberReport:
        """Add a member and start it. It is promoted once it has caught up, unless `learner` is set. The name
        must never have been used in this cluster; None generates one."""
        name = self._new_name(name, timeout)
        status = self._reach(goals.Add(name, learner), timeout, tell)
        return next(member for member in status.members if member.name == name)

    def remove_member(
        self, member: str | int, *, timeout: Seconds = CHANGE_SECONDS, tell: Teller = silent
    ) -> ClusterStatus:
        """Remove a member, by name or ID. A leader transfers leadership first. The member's directory is set
        aside; its ID and name cannot be reused."""
        return self._reach(goals.Remove(goals.find_member(self.status(), member).id), timeout, tell)

    def replace_member(
        self,
        member: str | int,
        name: str | None = None,
        *,
        timeout: Seconds = CHANGE_SECONDS,
        tell: Teller = silent,
    ) -> ClusterStatus:
        """Add a member, named as by `add_member`, and remove the given voter once the new one votes."""
        goal = goals.Replace(goals.find_member(self.status(), member).id, self._new_name(name, timeout))
        return self._reach(goal, timeout, tell)

    def promote_member(
        self, member: str | int, *, timeout: Seconds = CHANGE_SECONDS, tell: Teller = silent
    ) -> ClusterStatus:
        """Promote a learner to a voter once it has caught up."""
        found = goals.find_member(self.status(), member)
        if not found.learner:
            raise MembershipError(f"{found.name} is already a voter")
        return self._reach(goals.Promote(found.id), timeout, tell)

    def update_member(
        self, member: str | int, peer_urls: Sequence[str], *, timeout: Seconds = CHANGE_SECONDS
    ) -> ClusterStatus:
        """Update the peer URLs in the member list. etcray does not use them to connect members."""
        return self._reach(
            goals.Update(goals.find_member(self.status(), member).id, tuple(peer_urls)), timeout, silent
        )

    def move_leader(
        self, member: str | int, *, timeout: Seconds = CHANGE_SECONDS, tell: Teller = silent
    ) -> ClusterStatus:
        """Transfer leadership to that voter."""
        try:
            found = goals.find_member(self.status(), member)
        except MembershipError as error:
            raise MembershipError(f"{BAD_LEADER_TRANSFEREE.message}: {error}") from error
        return self._reach(goals.Lead(found.id), timeout, tell)

    def _new_name(self, name: str | None, timeout: Seconds) -> str:
        name = name or free_name(self.status, to_seconds(timeout))
        goals.check_new_name(self.status(), name)
        return name

    def _reach(self, goal: goals.Goal, timeout: Seconds, tell: Teller) -> ClusterStatus:
        timeout = to_seconds(timeout)
        with ray_connection.calls(self._session) as ray:
            reference = self._supervisor.reach.remote(goals.encode_goal(goal), timeout)
            deadline = time.monotonic() + timeout + STATUS_SECONDS
            told, told_at = "", 0.0
            done: list[Any] = []
            while not done and time.monotonic() < deadline:
                done, _ = ray.wait([reference], timeout=0.3)
                doing = self.status().membership
                is_same_step = doing.partition(" (")[0] == told.partition(" (")[0]  # ignores the counts
                is_due = not is_same_step or time.monotonic() - told_at >= PROGRESS_SECONDS
                if doing and doing != told and is_due:
                    tell(doing)
                    told, told_at = doing, time.monotonic()
            if not done:
                raise NotReadyError(f"no answer from the supervisor of {self.name!r} for {timeout:.0f} s")
            try:
                refusal: str = ray.get(reference)
            except ray.exceptions.RayError as error:
                raise ClusterNotFoundError(f"the cluster {self.name!r} is no longer running") from error
            if refusal:
                raise MembershipError(refusal)
        return self.status()
