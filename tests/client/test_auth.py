"""Users and roles, as both clients see them, against a real etcd with either kind of token."""

from __future__ import annotations

import asyncio
import logging
import pickle
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from etcray.client import (
    AccessDeniedError,
    AuthStatus,
    Client,
    Permission,
    PreconditionError,
    Role,
    SqlError,
    User,
)
from etcray.client.core.identity import METHOD
from etcray.protocol.history import QueryReply, decode_query_request, encode
from etcray.protocol.spec import ClientAuth
from etcray_bench.etcd import EtcdCluster
from tests.client.conftest import Maker, bare
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import openssl

PASSWORD = "open sesame, and be quiet"


@pytest.fixture(scope="module", params=["simple", "jwt", "etcray"])
def guarded(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A store with auth, its root, and ann, who may have what is below `ann/`: an etcd with either kind of
    token, or etcray. With `jwt`, every change of a user or a role makes all tokens old."""
    if request.param == "etcray":
        with ServingGateway(client_auth=ClientAuth(bcrypt_cost=4)) as gateway:
            _close(gateway.address)
            yield gateway.address
        return
    directory = tmp_path_factory.mktemp("guarded")
    token = "simple" if request.param == "simple" else _jwt(directory)
    options = {"--auth-token": token, "--bcrypt-cost": "4"}
    with EtcdCluster(directory / "etcd", members=1, options=options) as etcd:
        _close(etcd.endpoints[0])
        yield etcd.endpoints[0]


def _close(endpoint: str) -> None:
    with Client(endpoint, user="root", password=PASSWORD) as root:  # who is nobody special yet
        for user in ("root", "ann"):
            root.auth.add_role(user)
            root.auth.add_user(user, PASSWORD)
            root.auth.grant_role(user, user)
        root.auth.grant_permission("ann", "readwrite", "ann/", prefix=True)
        root.auth.enable()


def _jwt(directory: Path) -> str:
    key, public = directory / "private.pem", directory / "public.pem"
    openssl("genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", key)
    openssl("pkey", "-in", key, "-pubout", "-out", public)
    return f"jwt,pub-key={public},priv-key={key},sign-method=ES256,ttl=10m"


@pytest.fixture
def root(make_client: Maker, guarded: str) -> Client:
    return make_client(guarded, user="root", password=PASSWORD)


@pytest.fixture
def ann(make_client: Maker, guarded: str) -> Client:
    return make_client(guarded, user="ann", password=PASSWORD)


def spoil_token_of_ann(root: Client) -> None:
    """Whatever was had for a password ends with it, though the next one is the same."""
    root.auth.change_password("ann", PASSWORD)


def logins_of(client: Client, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """A list that grows with each from now on."""
    made: list[str] = []
    identity = bare(client)._identity
    request = identity.request

    def noted() -> bytes:
        made.append(METHOD)
        return bytes(request())

    monkeypatch.setattr(identity, "request", noted)
    return made


def test_a_user_may_do_what_the_roles_say(ann: Client, make_client: Maker, guarded: str) -> None:
    ann.put("ann/1", "x")
    assert [pair.key for pair in ann.get_prefix("ann/")] == [b"ann/1"]
    for ask in (lambda: ann.get("bob/1"), lambda: ann.put("bob/1", "x"), lambda: ann.get_prefix("")):
        with pytest.raises(AccessDeniedError, match="permission denied"):
            ask()
    with pytest.raises(AccessDeniedError, match="user name is empty"):
        make_client(guarded).get("ann/1")
    with pytest.raises(AccessDeniedError, match="invalid user ID or password"):
        make_client(guarded, user="ann", password="guessed").get("ann/1")


@pytest.fixture
def with_auth_status(guarded: str) -> None:
    with Client(guarded, user="root", password=PASSWORD) as client:
        if client.status().version.startswith("3.4."):
            pytest.skip("etcd 3.4 has no AuthStatus")


@pytest.mark.usefixtures("with_auth_status")
def test_users_and_roles_are_listed_and_changed(root: Client, ann: Client) -> None:
    root.auth.add_role("reader")
    root.auth.grant_permission("reader", "read", "a", "b")
    root.auth.grant_permission("reader", "write", "c")
    root.auth.grant_permission("reader", "readwrite", "d", from_key=True)
    root.auth.add_user("bob")
    root.auth.grant_role("bob", "reader")
    assert root.auth.users() == ("ann", "bob", "root")
    assert root.auth.roles() == ("ann", "reader", "root")
    assert root.auth.user("bob") == User("bob", ("reader",))
    permissions = (
        Permission("read", b"a", b"b"),
        Permission("write", b"c", b""),
        Permission("readwrite", b"d", b"\0"),
    )
    assert root.auth.role("reader") == Role("reader", permissions)
    before = root.auth.status()
    root.auth.revoke_permission("reader", "a", "b")
    assert root.auth.role("reader").permissions == permissions[1:]
    assert root.auth.status() == AuthStatus(True, before.auth_revision + 1)
    root.auth.revoke_role("bob", "reader")
    root.auth.delete_role("reader")
    root.auth.delete_user("bob")
    assert ann.auth.user("ann").roles == ("ann",)
    with pytest.raises(PreconditionError, match="user name not found"):
        root.auth.user("bob")
    with pytest.raises(AccessDeniedError, match="permission denied"):
        ann.auth.add_role("mine")


def test_a_client_has_a_new_token_when_the_old_one_is_refused(
    root: Client, ann: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann.put("ann/1", "before")
    spoil_token_of_ann(root)
    logins = logins_of(ann, monkeypatch)
    assert ann.put("ann/1", "after", prev_kv=True).prev_kv.text == "before"  # type: ignore[union-attr]
    assert len(logins) == 1


def test_a_token_from_elsewhere_serves_until_it_is_refused(
    root: Client, ann: Client, make_client: Maker, guarded: str
) -> None:
    guest = make_client(guarded, token=ann.auth.token())
    guest.put("ann/1", "x")
    assert ann.auth.token() not in repr(bare(guest))
    spoil_token_of_ann(root)
    with pytest.raises(AccessDeniedError):
        guest.put("ann/1", "y")
    with pytest.raises(ValueError, match="or a user and a password"):
        Client(guarded, token="a", user="ann")


def test_a_client_that_found_auth_disabled_has_a_token_once_it_is_enabled(make_client: Maker) -> None:
    with ServingGateway(client_auth=ClientAuth(bcrypt_cost=4)) as gateway:
        early = make_client(gateway.address, user="ann", password=PASSWORD)
        assert early.auth.token() == ""
        _close(gateway.address)
        make_client(gateway.address, token=early.auth.token()).put("ann/1", "x")


def test_calls_that_wait_share_one_login(root: Client, ann: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    ann.put("ann/1", "x")
    spoil_token_of_ann(root)
    logins = logins_of(ann, monkeypatch)
    with ThreadPoolExecutor(16) as threads:
        done = [*threads.map(lambda number: ann.put(f"ann/{number}", "x").revision, range(64))]
    assert len(set(done)) == 64
    assert len(logins) == 1


@pytest.mark.slow
def test_watches_leases_locks_and_elections_outlive_a_token(root: Client, ann: Client) -> None:
    lease = ann.lease(2)
    lease.keep_alive()
    ann.put("ann/kept", "x", lease=lease)
    with ann.watch("ann/", prefix=True) as watch, ann.lock("ann/lock", ttl=2) as lock:
        spoil_token_of_ann(root)
        with ann.watch("ann/new", prefix=True) as second:  # on the stream that has the old token
            ann.put("ann/new", "x")
            assert next(second).value == b"x"
        seen = [next(watch).key for _ in range(2)]
        assert seen[-1] == b"ann/new"
        time.sleep(2.5)
        lock.check()
        lease.check()
        assert ann.get("ann/kept") is not None
        with ann.election("ann/election", ttl=2) as election:
            election.campaign("me")
            assert election.leader() is not None


@pytest.mark.usefixtures("with_auth_status")
def test_whoever_changes_his_own_password_goes_on(root: Client, ann: Client) -> None:
    root.auth.change_password("ann", PASSWORD)
    root.auth.change_password("root", "another")
    try:
        assert root.auth.user("root").roles == ("root",)
    finally:
        root.auth.change_password("root", PASSWORD)
    assert root.auth.status().is_enabled


class Askers:
    """Stands for the history: it has no answers, but remembers what each asker may read."""

    def __init__(self) -> None:
        self.readable: list[Any] = []

    async def query(self, request: bytes) -> bytes:
        self.readable.append(decode_query_request(request).readable)
        return encode(QueryReply(error_code="refused", error_message="no answers here"))

    async def cancel(self, query_id: str) -> None: ...

    async def status(self) -> bytes:
        return b""


def test_queries_say_who_asks(make_client: Maker) -> None:
    with ServingGateway(client_auth=ClientAuth(bcrypt_cost=4)) as gateway:
        gateway.server.sql.channel = askers = Askers()
        _close(gateway.address)
        ann = make_client(gateway.address, user="ann", password=PASSWORD)
        root = make_client(gateway.address, user="root", password=PASSWORD)
        of_ann = [(b"ann/", b"ann0")]
        for client, readable in ((ann, of_ann), (ann, of_ann), (root, None)):
            spoil_token_of_ann(root)
            with pytest.raises(SqlError, match="no answers here"):
                client.sql("SELECT 1")
            assert askers.readable.pop() == readable
        with pytest.raises(AccessDeniedError, match="user name is empty"):
            make_client(gateway.address).sql("SELECT 1")


def test_the_password_shows_nowhere(
    make_client: Maker, guarded: str, caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    caplog.set_level(logging.DEBUG)
    secret = "do-not-tell-anybody"
    client = make_client(guarded, user="ann", password=secret)
    with pytest.raises(AccessDeniedError) as raised:
        client.get("ann/1")
    told = [repr(bare(client)), str(bare(client)), repr(vars(bare(client))), repr(raised.value)]
    told += [str(raised.value), *traceback.format_exception(raised.value), caplog.text, *capsys.readouterr()]
    told += [repr(pickle.dumps(bare(client))), repr(bare(client).__reduce__())]
    assert not [text for text in told if secret in text]


def test_a_copy_of_a_client_need_not_log_in(ann: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    ann.put("ann/1", "x")
    copy = pickle.loads(pickle.dumps(bare(ann)))
    logins = logins_of(copy, monkeypatch)
    if isinstance(copy, Client):
        with copy:
            assert copy.get("ann/1") is not None
    else:

        async def get() -> Any:
            async with copy:
                return await copy.get("ann/1")

        assert asyncio.run(get()) is not None
    assert not logins
