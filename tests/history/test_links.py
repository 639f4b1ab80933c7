"""The search for the leader, and the group of background threads."""

from __future__ import annotations

import itertools
import queue
import threading
import time

import pytest

from etcray.history.links import MemberLinks, NoAnswerError
from etcray.history.threads import Threads
from etcray.protocol.member import Outcome, ReadReply, decode_read_reply, encode
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.protocol.types import NOBODY

MEMBERS = (1, 2, 3)
DOWN = None


class Members:
    """Each member is down or names a leader. Only one that names itself answers."""

    def __init__(self, named):
        self.named, self.asked = dict(zip(MEMBERS, named, strict=True)), []
        self.links = MemberLinks()
        self.links.set(dict.fromkeys(MEMBERS))
        self.links.call = self.call

    def call(self, member, kind, request, seconds):
        self.asked.append(member)
        if (leader := self.named[member]) is DOWN:
            raise MemberUnreachableError("it is down")
        outcome = Outcome.ANSWERED if leader == member else Outcome.NOT_LEADER
        return encode(ReadReply(outcome, leader, 1, member, [], [], []))

    def ask(self, is_cancelled=lambda: False, **options):
        return self.links.ask_leader(Kind.READ, b"", decode_read_reply, 1.0, is_cancelled, **options).member


def test_a_leader_is_found_whatever_the_others_say_and_is_then_asked_first():
    for presumed, *named in itertools.product((NOBODY, *MEMBERS, 9), *[(DOWN, NOBODY, *MEMBERS, 9)] * 3):
        members = Members(named)
        members.links.leader = presumed
        if leaders := [one for one in MEMBERS if members.named[one] == one]:
            found = members.ask()
            assert found in leaders
            assert len(set(members.asked)) == len(members.asked)
            members.asked.clear()
            assert [members.ask()] == members.asked == [found]
        else:
            with pytest.raises(NoAnswerError):
                members.ask()
            assert sorted(members.asked) == list(MEMBERS)


def test_a_refusal_that_names_the_leader_leads_there():
    members = Members([3, 3, 3])
    members.ask()
    assert members.asked == [1, 3]


def test_a_repeated_search_ends_with_an_election_the_deadline_or_a_cancellation():
    members = Members([NOBODY] * 3)
    with pytest.raises(NoAnswerError):
        members.ask(repeats=True, deadline=time.monotonic() + 0.01)
    members.asked.clear()
    with pytest.raises(NoAnswerError):
        members.ask(lambda: len(members.asked) == 4, repeats=True)

    def elect():
        members.named[2] = 2 if len(members.asked) > 8 else NOBODY

    assert members.ask(elect, repeats=True) == 2


def test_a_thread_steps_when_woken_and_stops_inside_a_wait():
    failures, steps, interrupted = [], queue.SimpleQueue(), threading.Event()
    threads = Threads(failures.append)
    threads.start("idle", lambda: steps.put(threading.current_thread()))
    threads.start("waiting", lambda: interrupted.wait() and None)
    thread = steps.get(timeout=30)
    threads.wake("idle")
    assert steps.get(timeout=30) is thread
    threads.stop(interrupted.set)
    assert not thread.is_alive()
    assert not failures


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_step_that_raises_is_reported():
    failures = queue.SimpleQueue()
    threads = Threads(failures.put)
    threads.start("failing", lambda: 1 / 0)
    assert isinstance(failures.get(timeout=30), ZeroDivisionError)
    threads.stop(lambda: None)
