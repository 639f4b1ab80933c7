"""`LocalServer`, as clients of every kind see it."""

import json
import multiprocessing
import os
import socket
import sys
import tempfile
import threading
import urllib.request
from contextlib import ExitStack

import grpc
import pytest

from etcray.client import AccessDeniedError, Client, EtcrayError
from etcray.support.processes import descendants
from etcray.testing import LocalServer, server
from etcray.testing.plugin import etcray_server
from etcray_storage.errors import ListenError
from etcray_storage.proto import rpc_pb2
from etcray_storage.protocol.versions import NEWEST
from tests.waiting import wait_for

__all__ = ["etcray_server"]


@pytest.mark.parametrize("_again", range(2))
def test_each_test_has_a_new_store(etcray_server, _again):
    kv = etcray_server.client()
    assert (kv.range("", prefix=True).kvs, kv.leases()) == ((), ())
    assert kv.put("a", "1", lease=kv.lease(60)).revision == 2
    assert etcray_server._member.status().cluster_version == NEWEST


def test_other_clients_are_served(etcray_server):
    with grpc.insecure_channel(etcray_server.endpoint, [("grpc.enable_http_proxy", 0)]) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        put(rpc_pb2.PutRequest(key=b"a", value=b"1").SerializeToString(), timeout=30)
    url = f"http://{etcray_server.host}:{etcray_server.port}"
    with urllib.request.urlopen(f"{url}/v3/kv/range", b'{"key": "YQ=="}', 30) as answer:
        assert json.load(answer)["kvs"][0]["value"] == "MQ=="
    with urllib.request.urlopen(f"{url}/health", timeout=30) as answer:
        assert json.load(answer)["health"] == "true"
    assert [member.client_urls for member in etcray_server.client().members()] == [(url,)]


def test_an_expiry_ends_only_its_lease_and_needs_no_user(etcray_server):
    kv = etcray_server.client(30, user="root", password="secret")
    ending, staying = kv.lease(3600), kv.lease(3600)
    kv.put("ending", "", lease=ending)
    kv.put("staying", "", lease=staying)
    kv.auth.add_role("root")
    kv.auth.add_user("root", "secret")
    kv.auth.grant_role("root", "root")
    kv.auth.enable()
    with pytest.raises(AccessDeniedError):
        etcray_server.client().get("ending")
    etcray_server.expire_lease(ending.id)
    assert [pair.key for pair in kv.range("", prefix=True).kvs] == [b"staying"]
    assert kv.leases() == (staying.id,)
    with pytest.raises(ValueError, match=f"no lease {ending.id}"):
        etcray_server.expire_lease(ending.id)


def test_connections_are_broken_and_the_data_stays(etcray_server):
    etcray_server.client().put("a", "1")
    with socket.create_connection((etcray_server.host, etcray_server.port), 30) as connection:
        connection.sendall(b"HEAD /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert connection.recv(4096).startswith(b"HTTP/1.1 200")
        etcray_server.break_connections()
        assert connection.recv(4096) == b""
    assert etcray_server.client().get("a").text == "1"


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_forked_child_keeps_no_socket_of_the_server_open():
    request = b"HEAD /version HTTP/1.1\r\nHost: localhost\r\n%b\r\n"
    forking = multiprocessing.get_context("fork")
    started = forking.Event()

    def live():
        started.set()
        threading.Event().wait(120)

    def connect():
        connection = stack.enter_context(socket.create_connection((local.host, local.port), 30))
        connection.sendall(request % b"")
        assert connection.recv(4096).startswith(b"HTTP/1.1 200")
        return connection

    with LocalServer(history=True) as local, ExitStack() as stack:
        finished, broken = connect(), connect()
        child = forking.Process(target=live)
        child.start()
        stack.callback(child.join)
        stack.callback(child.kill)
        assert started.wait(30)
        finished.sendall(request % b"Connection: close\r\n")
        assert finished.recv(4096).startswith(b"HTTP/1.1 200")
        assert finished.recv(4096) == b""
        local.break_connections()
        assert broken.recv(4096) == b""
        local.client().put("a", "1")
        local.close()
        with pytest.raises(ConnectionRefusedError):
            connect()
        socket.create_server((local.host, local.port)).close()
        assert child.is_alive()


@pytest.fixture
def nothing_is_left(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    threads, interval = set(threading.enumerate()), sys.getswitchinterval()
    sys.setswitchinterval(0.004)
    yield
    assert sys.getswitchinterval() == 0.004
    sys.setswitchinterval(interval)
    assert not list(tmp_path.iterdir())
    wait_for(lambda: set(threading.enumerate()) <= threads, lambda: f"the end of {threading.enumerate()}")


def test_a_closed_server_leaves_nothing_although_clients_were_busy(nothing_is_left):
    with LocalServer() as closed, Client(closed.endpoint) as outside:
        outside.watch("a")
        closed.client().session(ttl=60).open()
        closed.close()
    for use in (closed.client, closed.break_connections, lambda: closed.expire_lease(1)):
        with pytest.raises(RuntimeError, match="closed"):
            use()


def test_a_failed_start_leaves_nothing(nothing_is_left, monkeypatch):
    def refuse(*_, **__):
        raise ListenError("no port")

    monkeypatch.setattr(server, "LocalGateway", refuse)
    with pytest.raises(ListenError):
        LocalServer()


def test_sql_without_the_history_names_the_option(etcray_server):
    with pytest.raises(EtcrayError, match=r"LocalServer\(history=True\)"):
        etcray_server.client().sql("SELECT 1")


@pytest.mark.slow
def test_the_history_has_every_write_at_once_outlasts_a_compaction_and_leaves_nothing(nothing_is_left):
    children = set(descendants(os.getpid()))
    with LocalServer(history=True) as store:
        kv = store.client(30)
        for number in range(1, 4):
            kv.compact(kv.put("a", bytes([number]) * 500_000).revision)
            rows = kv.sql("SELECT value FROM history ORDER BY mod_revision").fetchall()
            assert rows == [(bytes([one + 1]) * 500_000,) for one in range(number)]
        assert set(descendants(os.getpid())) - children
    assert set(descendants(os.getpid())) <= children
