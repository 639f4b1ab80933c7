"""What the client does when a server does not answer."""

from __future__ import annotations

import contextlib
import random
import signal
import socket
import threading
import time
from collections.abc import Iterator

import pytest

from etcray.client import (
    EtcrayError,
    ExhaustedError,
    InvalidRequestError,
    NotAnsweredError,
    UnavailableError,
)
from etcray.client.core.retry import JITTER, PAUSE_FIRST_SECONDS, PAUSE_MAX_SECONDS, Attempts
from etcray.client.errors import CallError, Reach, error_for
from etcray_bench.etcd import EtcdCluster, free_ports
from etcray_storage.errors import Code
from tests.client.conftest import Maker, bare

LEADER_CHANGED = CallError(Code.UNAVAILABLE, "etcdserver: leader changed", Reach.ANSWERED)
REFUSED = CallError(Code.UNAVAILABLE, "connection refused", Reach.NOT_RECEIVED)


def attempts(*, writes: bool, endpoints: int = 1, deadline: float = 1000.0) -> Attempts:
    return Attempts(writes=writes, endpoints=endpoints, deadline=deadline, jitter=random.Random(1))


def test_read_is_repeated_while_unavailable_with_growing_pauses() -> None:
    read = attempts(writes=False)
    pauses = [read.after_failure(LEADER_CHANGED, 0.0) for _ in range(8)]
    for number, pause in enumerate(pauses):
        assert isinstance(pause, float)
        assert pause == pytest.approx(min(PAUSE_FIRST_SECONDS * 2**number, PAUSE_MAX_SECONDS), rel=JITTER)


def test_every_endpoint_is_tried_before_the_first_pause() -> None:
    read = attempts(writes=False, endpoints=3)
    pauses = [read.after_failure(LEADER_CHANGED, 0.0) for _ in range(6)]
    assert [pause == 0.0 for pause in pauses] == [True, True, False, True, True, False]


@pytest.mark.parametrize("reach", [Reach.ANSWERED, Reach.UNKNOWN])
def test_write_that_was_sent_is_never_repeated(reach: Reach) -> None:
    failure = CallError(Code.UNAVAILABLE, "etcdserver: request timed out", reach)
    assert isinstance(attempts(writes=True).after_failure(failure, 0.0), NotAnsweredError)


def test_write_that_never_left_is_repeated_and_then_reported_as_undone() -> None:
    write = attempts(writes=True, deadline=10.0)
    assert isinstance(write.after_failure(REFUSED, 0.0), float)
    assert isinstance(write.after_failure(REFUSED, 9.99), UnavailableError)


def test_refusal_ends_a_call_at_once() -> None:
    refusal = CallError(Code.INVALID_ARGUMENT, "etcdserver: key is not provided", Reach.ANSWERED)
    assert isinstance(attempts(writes=False).after_failure(refusal, 0.0), InvalidRequestError)


@pytest.mark.parametrize(
    ("code", "reach", "writes", "kind"),
    [
        (Code.DEADLINE_EXCEEDED, Reach.UNKNOWN, True, NotAnsweredError),
        (Code.DEADLINE_EXCEEDED, Reach.UNKNOWN, False, UnavailableError),
        (Code.DEADLINE_EXCEEDED, Reach.NOT_RECEIVED, True, UnavailableError),
        (Code.INTERNAL, Reach.UNKNOWN, True, NotAnsweredError),
        (Code.UNKNOWN, Reach.ANSWERED, True, EtcrayError),
        (Code.UNKNOWN, Reach.UNKNOWN, True, NotAnsweredError),
        (Code.RESOURCE_EXHAUSTED, Reach.ANSWERED, True, ExhaustedError),
        (Code.RESOURCE_EXHAUSTED, Reach.UNKNOWN, True, NotAnsweredError),
    ],
)
def test_error_says_whether_a_write_may_have_happened(
    code: Code, reach: Reach, writes: bool, kind: type[EtcrayError]
) -> None:
    error = error_for(CallError(code, "whatever it says", reach), writes=writes)
    assert type(error) is kind
    assert (error.code, error.message) == (code, "whatever it says")


@pytest.fixture(params=["refused", "no such name", "no such file", "deaf"])
def dead(request: pytest.FixtureRequest) -> Iterator[list[str]]:
    """Endpoints at which nobody answers, each kind in its own way."""
    with socket.create_server(("127.0.0.1", 0)) as deaf:
        endpoints = {
            "refused": [f"127.0.0.1:{port}" for port in free_ports(2)],
            "no such name": ["nobody.invalid:2379"],
            "no such file": ["unix:/nobody/listens/here"],
            "deaf": [f"127.0.0.1:{deaf.getsockname()[1]}"],
        }
        yield endpoints[request.param]


@pytest.mark.slow
def test_dead_endpoints_are_skipped_for_reads_and_writes(
    make_client: Maker, etcd: EtcdCluster, dead: list[str]
) -> None:
    revision = make_client([*dead, *etcd.endpoints]).put("a", "1").revision
    pair = make_client([*dead, *etcd.endpoints]).get("a")
    assert pair is not None
    assert pair.mod_revision == revision


@pytest.mark.slow
def test_nobody_listening_leaves_a_write_undone(make_client: Maker, dead: list[str]) -> None:
    with pytest.raises(UnavailableError):
        make_client(dead, timeout=0.3).put("a", "1")


@pytest.mark.slow
def test_write_to_a_paused_server_is_not_answered(make_client: Maker, private_etcd: EtcdCluster) -> None:
    client = make_client(private_etcd.endpoints[:1])
    client.put("a", "1")
    bare(client).timeout = 0.5
    private_etcd.signal(0, signal.SIGSTOP)
    with pytest.raises(NotAnsweredError):
        client.put("a", "2")
    with pytest.raises(UnavailableError):
        client.get("a")


@pytest.mark.slow
def test_client_moves_on_when_its_member_is_killed(make_client: Maker, private_etcd: EtcdCluster) -> None:
    client = make_client(private_etcd.endpoints)
    client.put("a", "1")
    private_etcd.signal(0, signal.SIGKILL)
    pair = client.get("a")
    assert pair is not None
    assert pair.text == "1"
    client.put("a", "2")


class HangUp:
    """Greets as an HTTP/2 server, then hangs up as soon as a request comes."""

    EMPTY_SETTINGS = b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"
    HEADERS = 1

    def __init__(self) -> None:
        self.requests = 0
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._connection: socket.socket | None = None
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        with contextlib.suppress(OSError):  # it is closed
            while True:
                self._connection, _ = self._listener.accept()
                with self._connection as connection, contextlib.suppress(ConnectionError):
                    connection.sendall(self.EMPTY_SETTINGS)
                    self._await_request(connection)

    def _await_request(self, connection: socket.socket) -> None:
        with connection.makefile("rb") as stream:
            stream.read(24)
            while header := stream.read(9):
                stream.read(int.from_bytes(header[:3], "big"))
                if header[3] == self.HEADERS:
                    self.requests += 1
                    return

    def close(self) -> None:
        """A client whose time ran out while it connected keeps its connection, and says nothing on it."""
        while self._thread.is_alive():
            for one in filter(None, (self._listener, self._connection)):
                with contextlib.suppress(OSError):
                    one.shutdown(socket.SHUT_RDWR)
            self._thread.join(0.05)
        self._listener.close()


@pytest.fixture
def hang_up() -> Iterator[HangUp]:
    server = HangUp()
    yield server
    server.close()


def test_write_whose_connection_breaks_is_sent_once(make_client: Maker, hang_up: HangUp) -> None:
    with pytest.raises(NotAnsweredError):
        make_client(hang_up.endpoint, timeout=2.0).put("a", "1")
    assert hang_up.requests == 1


@pytest.mark.slow
def test_read_whose_connection_breaks_is_sent_again(make_client: Maker, hang_up: HangUp) -> None:
    with pytest.raises(UnavailableError):
        make_client(hang_up.endpoint, timeout=2.0).get("a")
    assert hang_up.requests > 1


def test_client_waits_for_a_server_that_starts_late(make_client: Maker, etcd: EtcdCluster) -> None:
    (port,) = free_ports(1)
    target = etcd.endpoints[0].split(":")

    def forward_once() -> None:
        time.sleep(0.2)
        with socket.create_server(("127.0.0.1", port)) as listener:
            inner, _ = listener.accept()
            with inner, socket.create_connection((target[0], int(target[1]))) as outer:
                back = threading.Thread(target=pump, args=(outer, inner))
                back.start()
                pump(inner, outer)
                back.join()

    thread = threading.Thread(target=forward_once)
    thread.start()
    client = make_client(f"127.0.0.1:{port}")
    assert client.put("late", "1").revision > 0
    client.close()
    thread.join()


def pump(source: socket.socket, sink: socket.socket) -> None:
    while data := source.recv(65536):
        sink.sendall(data)
    with contextlib.suppress(OSError):  # it may have hung up first
        sink.shutdown(socket.SHUT_WR)
