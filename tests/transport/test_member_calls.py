"""The pool of blocking connections to a member."""

import socket

import pytest

from etcray.protocol.methods import Kind
from etcray.transport.direct import member_calls
from etcray.transport.direct.frames import header

pytestmark = pytest.mark.quick


def test_a_call_that_outlasts_its_pool_closes_its_connection(monkeypatch):
    ours, theirs = socket.socketpair()
    calls = member_calls.MemberCalls(None, 1, "history", lambda: "an address")

    def dial(*_):
        calls.close()
        return ours

    monkeypatch.setattr(member_calls, "dial", dial)
    with ours, theirs:
        theirs.sendall(header(Kind.ANSWER, 1, 2) + b"ok")
        assert calls.call(Kind.MESSAGES, b"", 60) == b"ok"
        assert ours.fileno() == -1
