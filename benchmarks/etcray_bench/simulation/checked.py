"""A cluster whose every step is checked for Raft's safety, and recorded."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Any, Final

from etcray.raft.messages import Message
from etcray.raft.ready import Ready
from etcray_bench.results.records import HEALED
from etcray_bench.simulation.checker import SafetyChecker
from etcray_bench.simulation.cluster import Cluster, Member
from etcray_bench.simulation.describe import describe_message, describe_ready
from etcray_bench.simulation.recording import Recording, name_of
from etcray_storage.protocol.types import MemberId

KILL: Final = "kill"
STORY_LINES_MAX: Final = 30


class CheckedCluster(Cluster):
    """A step that breaks a rule raises AssertionError."""

    def __init__(self, voters: Iterable[int], learners: Iterable[int], seed: int, **limits: Any) -> None:
        self.recording = Recording()
        self._latest: deque[tuple[MemberId, Ready | Message]] = deque(maxlen=STORY_LINES_MAX)
        super().__init__(voters, learners, seed, **limits)
        self.checker = SafetyChecker(self)

    def moment(self) -> float:
        """The time at which to record what happens now."""
        return self.now

    def join(self, member: int) -> Member:
        one = super().join(member)
        self.recording.note_role(self.moment(), one.raft.state, "")
        return one

    def observe(self, member: Member, ready: Ready) -> None:
        self._latest.append((member.id, ready))
        for event in ready.events:
            self.recording.raft_events.append((self.moment(), member.id, event))
        self.checker.observe(member, ready)

    def send(self, message: Message) -> None:
        super().send(message)
        self.recording.sent(self.network[-1], self.moment())

    def observe_arrival(self, message: Message, *, is_lost: bool) -> None:
        if is_lost:
            return
        self._latest.append((message.recipient, message))
        flight = next((one for one in reversed(self.recording.flights) if one.message is message), None)
        if flight is not None and flight.received is None:
            flight.received = self.moment()

    def receive(self, member: Member, message: Message) -> None:
        """Pass a message to the core, and leave its effects for the next `perform`."""
        self._latest.append((member.id, message))
        member.raft.step(message, self.clock(member))

    def crash(self, member: int, writes_done: int = 0) -> None:
        super().crash(member, writes_done)
        self.recording.note(self.moment(), KILL, name_of(MemberId(member)), MemberId(member))

    def restart(self, member: int) -> None:
        one = self[member]
        self.recording.note(self.moment(), HEALED, name_of(one.id), one.id)
        one.start(self.clock(one))
        self.recording.note_role(self.moment(), one.raft.state, "restarted")
        one.perform()

    def story(self) -> list[str]:
        """What the members received and did last."""
        lines: list[str] = []
        for member, one in self._latest:
            said = describe_ready(one) if isinstance(one, Ready) else [f"receive {describe_message(one)}"]
            lines += [f"{member}: {line}" for line in said]
        return lines[-STORY_LINES_MAX:]
