"""Raw messages: what psycopg does not send, and what no client should."""

from __future__ import annotations

import random
import socket
import struct

import psycopg
import pytest

from etcray.addons.postgres import server, session
from etcray.addons.postgres.messages import CANCEL_REQUEST, SSL_REQUEST, PostgresError, message, sized, text
from etcray.addons.postgres.parameters import parameter
from etcray_storage.addons.postgres.types import BY_ARRAY_OID, BY_OID
from tests.history.endless import ENDLESS
from tests.waiting import wait_for

SYNC = message(b"S")


def startup(version=3 << 16, *words):
    return message(b"", struct.pack(">I", version) + text("user", "ann", *words, ""))


def parse(sql, name=""):
    return message(b"P", text(name, sql) + b"\0\0")


def bind(*values, portal="", name="", binary=False):
    given = struct.pack(">hh", 0, len(values)) + b"".join(map(sized, values))
    return message(b"B", text(portal, name) + given + struct.pack(">hh", 1, binary))


def execute(limit=0, portal=""):
    return message(b"E", text(portal) + struct.pack(">i", limit))


class Raw:
    def __init__(self, port, first=None):
        self.socket = socket.create_connection(("127.0.0.1", port.port), timeout=60)
        self.file = self.socket.makefile("rb")
        self.kinds = self.ask(first or startup())

    def ask(self, *sent):
        """The kinds of the messages up to ReadyForQuery, or to the end; `bodies` has the last of each."""
        self.socket.sendall(b"".join(sent))
        kinds, self.bodies = "", {}
        while not kinds.endswith("Z") and (kind := self.file.read(1).decode()):
            kinds += kind
            self.bodies[kind] = self.file.read(struct.unpack(">i", self.file.read(4))[0] - 4)
        return kinds

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.file.close()
        self.socket.close()


def test_a_statement_is_described_before_it_has_parameters_and_executed_in_pieces(port):
    sql = """SELECT mod_revision FROM history
        WHERE key_text = ANY($1) AND version < $2::int AND op <> $3 ORDER BY 1"""
    with Raw(port) as raw:
        assert raw.ask(parse(sql, "s"), message(b"D", b"Ss\0"), SYNC) == "1tTZ"
        assert struct.unpack(">hIII", raw.bodies["t"]) == (3, 1009, 23, 25)
        assert (
            raw.ask(bind(b"{/a,/b}", b"9", b"delete", name="s", binary=True), execute(2), execute(2), SYNC)
            == "2DDsDCZ"
        )
        assert raw.bodies["D"] == struct.pack(">hiq", 1, 8, 4)
        assert raw.ask(execute(), SYNC) == "EZ"  # the portal ended with its transaction
        assert raw.ask(parse("-- ping"), bind(), message(b"D", b"P\0"), execute(), SYNC) == "12nIZ"
        assert raw.ask(parse("SELECT 1; SELECT 2"), bind(), execute(), SYNC) == "EZ"
        assert raw.ask(bind(b"{}", name="s"), execute(), SYNC) == "EZ"


def test_rows_are_never_sent_under_other_columns_than_the_client_was_told(port):
    with Raw(port) as raw:
        pivot = "PIVOT (SELECT op FROM history WHERE key_text = $1) ON op"
        assert (
            raw.ask(parse(pivot, "s"), bind(b"/a", name="s"), message(b"D", b"P\0"), execute(), SYNC)
            == "12TDCZ"
        )
        assert raw.ask(bind(b"/b", name="s"), execute(), SYNC) == "2EZ"
        assert b"must not change result type" in raw.bodies["E"]


def test_a_later_protocol_version_is_negotiated_down(port):
    with Raw(port, startup((3 << 16) + 2, "_pq_.x", "1")) as raw:
        assert raw.kinds.startswith("vRK")
        assert raw.bodies["v"] == struct.pack(">ii", 3 << 16, 1) + b"_pq_.x\0"


@pytest.mark.parametrize(
    "first",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        startup(2 << 16),
        startup(3 << 16, "replication", "true"),
        message(b"", b"\0\3\0\0user"),
        struct.pack(">ii", 8, SSL_REQUEST) + startup(),
        struct.pack(">i", -1),
    ],
)
def test_a_bad_start_gets_an_error_and_the_end(port, first):
    with Raw(port, first) as raw:
        assert raw.kinds == "E"


@pytest.mark.parametrize(
    ("sent", "kinds"),
    [
        (message(b"Q", b"SELECT 1"), "EZ"),
        (message(b"Q", b"SELECT '\xff'\0"), "EZ"),
        (message(b"B", b"\0") + SYNC, "EZ"),
        (parse("SELECT $999999") + SYNC, "EZ"),
        (parse("SELECT $1") + message(b"B", b"\0\0\0\0\0\1\xff\xff\xff\xf0\0\0") + SYNC, "1EZ"),
        (message(b"F"), "E"),
        (b"Q\x7f\xff\xff\xff", "E"),
    ],
)
def test_a_bad_message_gets_an_error(port, sent, kinds):
    with Raw(port) as raw:
        assert raw.ask(sent) == kinds
        assert b"XX000" not in raw.bodies["E"]


def test_any_bytes_are_a_parameter_or_an_error():
    draw = random.Random(1)
    for oid in (*BY_OID, *BY_ARRAY_OID, 99999):
        for _ in range(200):
            data = bytes(
                draw.choices(b'\0\0\0\1\x7f\xff\\x{},"9e-', k=draw.choice((0, 1, 2, 4, 8, 10, 16, 24)))
            )
            try:
                parameter(1, oid, data, draw.random() < 0.7)
            except PostgresError as error:
                assert error.state != "XX000"  # noqa: PT017


def test_a_cancel_request_needs_the_secret(port):
    wait_for(lambda: not port.channel.running)  # a query of an earlier test may still be ending
    with Raw(port) as raw:
        key = raw.bodies["K"]
        raw.socket.sendall(message(b"Q", text(f"SET statement_timeout = 0; {ENDLESS}")))
        wait_for(lambda: bool(port.channel.running))
        queries = port.gateway.server.sql_server.connections[int.from_bytes(key[:4])].queries
        for secret, is_cancelled in ((bytes(byte ^ 1 for byte in key[4:]), False), (key[4:], True)):
            with Raw(port, struct.pack(">ii", 16, CANCEL_REQUEST) + key[:4] + secret) as other:
                assert (other.kinds, queries.is_cancelled) == ("", is_cancelled)
        assert raw.ask() == "CEZ"
    wait_for(lambda: not port.channel.running)


def test_sessions_and_their_statements_are_limited(port, monkeypatch):
    connections = port.gateway.server.sql_server.connections
    wait_for(lambda: not connections)
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 2)
    monkeypatch.setattr(session, "STATEMENTS_MAX", 2)
    silent = [socket.create_connection(("127.0.0.1", port.port), timeout=60) for _ in range(4)]
    wait_for(lambda: len(connections) == 4)
    with Raw(port) as first, Raw(port) as second:
        assert first.kinds[-1] == second.kinds[-1] == "Z"
        assert silent[0].recv(1) == b""
        with pytest.raises(psycopg.OperationalError, match="has 2 SQL sessions"):
            port.connect()
        assert first.ask(*(parse("SELECT 1", name) for name in "abc"), SYNC) == "11EZ"
    for one in silent:
        one.close()
