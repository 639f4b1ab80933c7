"""The checker accepts a dictionary's shared calls exactly if they are linearizable."""

import pytest

from tests.consistency.history import Event, Operation, Outcome, RangeAnswer
from tests.consistency.revision_checker import check_revisions
from tests.consistency.shared_calls import Get, Set, as_requests

RECEIPT = b"/etcray/receipts/.etcray/1-1"
EVENTS = [Event(2, key, value, 2, 1, 3.0) for key, value in [(b"a", b"1"), (b"b", b"2"), (RECEIPT, b"1+")]]
AGAIN = [Event(3, b"a", b"1", 2, 2, 4.0), Event(3, RECEIPT, b"2+", 2, 2, 4.0)]
FOUND, MISSING = RangeAnswer(((b"a", b"1", 2, 2, 1),), 1), RangeAnswer((), 0)


def did(call, returned, request, answer=None):
    return Operation(0, call, returned, Outcome.OK, request, 0, answer)


A, B = did(1, 3, Set(b"a", b"1")), did(2, 4, Set(b"b", b"2"))
HISTORIES = {
    "right": ([A, B, did(0, 9, Get(b"a"), MISSING), did(5, 6, Get(b"a"), FOUND)], EVENTS),
    "stale read": ([A, B, did(5, 6, Get(b"a"), MISSING)], EVENTS),
    "read that goes back": ([A, B, did(2.1, 2.2, Get(b"a"), FOUND), did(2.3, 9, Get(b"a"), MISSING)], EVENTS),
    "future read": ([A, B, did(0, 0.5, Get(b"a"), FOUND)], EVENTS),
    "lost write": ([A, B, did(1, 3, Set(b"c", b"3"))], EVENTS),
    "double write": ([A, B], EVENTS + AGAIN),
    "joined too late": ([A, did(5, 6, Set(b"b", b"2"))], EVENTS),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_the_verdict(name):
    operations, events = HISTORIES[name]
    assert check_revisions(as_requests(operations, events), events).ok == (name == "right")
