"""Logins, permissions and TLS at the PostgreSQL port."""

from __future__ import annotations

import psycopg
import pytest
from psycopg import errors

from etcray.client import Client
from etcray.protocol.spec import ClientAuth, ClientTls
from etcray_storage.errors import Code
from tests.addons.postgres.serving import Port, serving
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority
from tests.history.test_users import served  # noqa: F401
from tests.storage.query import test_readable as readable
from tests.storage.query.test_readable import stores  # noqa: F401
from tests.suites import REPEAT
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def port(served):  # noqa: F811
    """With real members and a real history: root, and ann, who may read /ann/."""
    return Port(served.gateway)


@pytest.fixture
def root(served):  # noqa: F811
    with Client(served.address, user="root", password="root-canary") as client:
        yield client


def test_a_user_sees_only_the_keys_that_they_may_read(port, root):
    sql = "SELECT DISTINCT key_text FROM history ORDER BY 1"
    tables = "SELECT count(*) FROM pg_class WHERE relname = 'requests'"
    with port.connect(password="ann-canary") as ann:
        assert ann.execute(sql).fetchall() == [("/ann/before",), ("/ann/state",)]
        assert ann.execute(tables).fetchall() == [(0,)]
        assert ("kv",) in ann.execute("SELECT table_name FROM information_schema.columns").fetchall()
        for table in ("requests", "public.requests", "raft_log('member1')"):
            with pytest.raises(errors.InsufficientPrivilege, match="role root"):
                ann.execute(f"FROM {table}")
        root.auth.grant_permission("ann", "read", "/secret")
        assert ("/secret",) in ann.execute(sql, prepare=True).fetchall()
        root.auth.revoke_permission("ann", "/secret")
        ann.execute("SET etcray.stale = on")
        assert ("/secret",) not in ann.execute(sql, prepare=True).fetchall()
    with port.connect(user="root", password="root-canary") as connection:
        assert ("/secret",) in connection.execute(sql).fetchall()
        assert connection.execute(tables).fetchall() == [(1,)]


def test_kubernetes_secrets_are_masked_until_asked_for(port, root):
    root.put("/registry/secrets/shop/db", "hunter2")
    query = "SELECT value_text FROM history WHERE key_text = '/registry/secrets/shop/db'"
    with port.connect(user="root", password="root-canary") as connection:
        assert connection.execute(query).fetchall() == [(None,)]
        connection.execute("SET etcray.show_secrets = on")
        assert connection.execute(query).fetchall() == [("hunter2",)]


def test_psql_logs_in_with_a_password(port):
    assert port.psql("-At", "-c", "SELECT count(*), current_user FROM kv", password="ann-canary") == "2|ann\n"


def test_logins_need_the_password_and_are_in_the_audit_log(port, served):  # noqa: F811
    with pytest.raises(psycopg.OperationalError, match="no password supplied"):
        port.connect()
    wait_for(lambda: not port.gateway.server.sql_server.connections)
    served.heard.clear()
    for user in ("ann", "nobody"):
        with pytest.raises(psycopg.OperationalError, match=f'authentication failed for user "{user}"'):
            port.connect(user=user, password="wrong")
    with port.connect(password="ann-canary") as ann:
        ann.execute("SELECT 1")
    assert [(one.method, one.user, one.code) for one in served.heard] == [
        ("/postgres/login", "ann", Code.INVALID_ARGUMENT),
        ("/postgres/login", "nobody", Code.INVALID_ARGUMENT),
        ("/postgres/login", "ann", Code.OK),
        ("/postgres/query", "ann", Code.OK),
    ]


def test_a_session_ends_when_its_password_is_changed_or_its_user_deleted(port, root):
    root.auth.add_user("bob", "first")
    for password, change in (
        ("first", lambda: root.auth.change_password("bob", "second")),
        ("second", lambda: root.auth.delete_user("bob")),
    ):
        with port.connect(user="bob", password=password) as bob:
            assert bob.execute("FROM history").fetchall() == []
            change()
            with pytest.raises(errors.InvalidAuthorizationSpecification, match="connect again"):
                bob.execute("FROM history")
            assert bob.closed


def enable_authentication(client):
    for name in ("root", "ann"):
        client.auth.add_user(name, name)
        client.auth.add_role(name)
        client.auth.grant_role(name, name)
    client.auth.grant_permission("ann", "read", "/mine/", prefix=True)
    client.auth.grant_permission("ann", "read", "shared")
    client.auth.enable()


@pytest.mark.parametrize("step", [10, pytest.param(1, marks=REPEAT)], ids=["every tenth", "all"])
def test_nothing_tells_of_keys_that_the_user_may_not_read(stores, step):  # noqa: F811
    """Two stores differ only in such keys, and give the same answers and errors. `test_readable` gives all
    statements to the same sandbox."""

    def answers(store, secrets):
        with serving(store, client_auth=ClientAuth(bcrypt_cost=4)) as port, port.connect() as earlier:
            port.channel.sides = port.channel.sides._replace(leases=readable.leases_of(secrets))
            with Client(port.gateway.address) as client:
                enable_authentication(client)
            with pytest.raises(errors.InvalidAuthorizationSpecification):
                earlier.execute("FROM history")
            with port.connect(password="ann") as ann:
                return [answer(ann, sql) for sql in statements]

    def answer(connection, sql):
        try:
            result = connection.execute(sql).pgresult
        except psycopg.Error as error:
            return str(error)
        cells = [
            result.get_value(row, place) for row in range(result.ntuples) for place in range(result.nfields)
        ]
        return readable._FRAMES.sub(
            " ", readable._TIMES.sub("", b"|".join(map(bytes, filter(None, cells))).decode())
        )

    statements = [
        "SELECT count(*) FROM history",
        "SELECT id, count(*) FROM leases, pg_attribute GROUP BY id ORDER BY id",
        *readable.STATEMENTS[::step],
    ]
    first, second = map(answers, stores, (readable.HERS, readable.OTHERS))
    assert first == second
    assert int(first[0]) > 50


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


def test_a_cluster_with_tls_requires_it(authority):
    server = authority.issue("server")
    with ServingGateway(tls=ClientTls(cert_file=server.cert, key_file=server.key)) as gateway:
        port = Port(gateway)
        verified = {"sslmode": "verify-full", "sslrootcert": str(authority.cert)}
        with pytest.raises(psycopg.OperationalError, match="requires TLS"):
            port.connect(sslmode="disable")
        with port.connect(**verified) as connection:
            assert connection.pgconn.ssl_in_use
            connection.cancel_safe()
            assert connection.execute(f"SHOW TimeZone -- {'x' * 60_000}").fetchall() == [("UTC",)]
        assert port.psql("-At", "-c", "SHOW TimeZone", **verified) == "UTC\n"


def test_a_certificate_logs_in_the_user_that_it_names(authority, stores):  # noqa: F811
    server, ann, ca = authority.issue("own"), authority.issue("ann"), str(authority.cert)
    tls = ClientTls(cert_file=server.cert, key_file=server.key, trusted_ca_file=ca, client_cert_auth=True)
    with serving(stores[0], tls=tls, client_auth=ClientAuth(bcrypt_cost=4)) as port:
        with Client(f"https://{port.gateway.address}", ca=ca, cert=ann.cert, key=ann.key) as client:
            enable_authentication(client)
        verified = {"sslmode": "verify-full", "sslrootcert": ca}
        certified = {**verified, "sslcert": ann.cert, "sslkey": ann.key}
        with port.connect(**certified) as connection:
            keys = {key for (key,) in connection.execute("SELECT key_text FROM history")}
            assert keys == {"shared", *(f"/mine/{number}" for number in range(7))}
        with pytest.raises(psycopg.OperationalError, match="no password supplied"):
            port.connect(user="root", **certified)
        with pytest.raises(psycopg.OperationalError):
            port.connect(password="ann", **verified)
