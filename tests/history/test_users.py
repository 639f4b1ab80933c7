"""Users ask the history: over HTTP, with the Python client and the command line, as far as they may."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow.parquet
import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.client import Client
from etcray.client.errors import EtcrayError
from etcray.gateway.audit import Answered
from etcray.history.service import HistoryService
from etcray.protocol.spec import ClientAuth
from etcray.transport.calls import AsyncCallLink
from etcray.transport.memory import MemoryAddress
from etcray_storage.errors import Code
from tests.gateway.json_calls import request
from tests.gateway.serving import ServingGateway
from tests.history.local_history import ServiceChannel, serving_history
from tests.member.local_cluster import LocalCluster

pytestmark = pytest.mark.slow


class Served(NamedTuple):
    address: str
    gateway: ServingGateway
    service: HistoryService
    heard: list[Answered]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """A cluster where users count: root, and ann, who may read /ann/ and write all."""
    directory = tmp_path_factory.mktemp("users")
    heard: list[Answered] = []
    with (
        LocalCluster(directory / "members", nodes=1) as cluster,
        serving_history(cluster, directory / "history", audit_bytes=1 << 30) as service,
        ServingGateway(client_auth=ClientAuth(bcrypt_cost=4), listener=heard.append) as gateway,
    ):
        leader = cluster.leader()
        channels: Any = {leader.spec.id: AsyncCallLink(leader.spec.id, MemoryAddress(leader.answer))}
        gateway.call(lambda: gateway.server.dispatcher.set_links(channels))
        gateway.server.sql.is_kept = True
        gateway.server.sql.channel = ServiceChannel(service)
        with Client(gateway.address) as client:
            client.put("/ann/before", "1")
            auth = client.auth
            for name in ("root", "ann"):
                auth.add_user(name, f"{name}-canary")
            auth.grant_role("root", "root")
            auth.add_role("ann")
            auth.grant_permission("ann", "read", "/ann/", prefix=True)
            auth.grant_permission("ann", "write", "/s", from_key=True)
            auth.grant_permission("ann", "readwrite", "/ann/state")
            auth.grant_role("ann", "ann")
            auth.enable()
        with Client(gateway.address, user="ann", password="ann-canary") as client:
            client.put("/ann/state", "mine")
            client.put("/secret", "not to be read")
        with Client(gateway.address, user="root", password="root-canary") as client:
            client.put("/secret", "of root")
            client.put("/ann/state", "by root")
        yield Served(gateway.address, gateway, service, heard)


def asked(served: Served, sql: str, token: str = "", stale: bool = False) -> tuple[int, dict[str, object]]:
    headers = {"authorization": token} if token else {}
    answer = request(served.address, "POST", "/sql", json.dumps({"query": sql, "stale": stale}), headers)
    return answer.status, answer.fields


def run_command(served: Served, *arguments: str, user: str = "ann") -> str:
    options = [f"--endpoints={served.address}", f"--user={user}:{user}-canary"]
    result = CliRunner().invoke(app, [*arguments, *options], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


def test_a_user_sees_the_keys_that_he_may_read_and_who_changed_them(served: Served) -> None:
    sql = "SELECT key_text, value_text, author FROM history ORDER BY mod_revision"
    with Client(served.address, user="ann", password="ann-canary") as ann:
        his = [("/ann/before", "1", ""), ("/ann/state", "mine", "ann"), ("/ann/state", "by root", "root")]
        assert ann.sql(sql).fetchall() == his
        assert ann.sql(sql, stale=True).fetchall() == his
        with pytest.raises(EtcrayError, match="role root") as refused:
            ann.sql("FROM requests")
        assert refused.value.code is Code.PERMISSION_DENIED
        assert "requests" not in [name for name, *_ in ann.sql("SHOW TABLES")]
    with Client(served.address, user="root", password="root-canary") as root:
        assert [row[2] for row in root.sql(sql)] == ["", "ann", "ann", "root", "root"]
        assert root.sql("FROM requests").fetchall() == []
        for table in ("kv", "history_with_previous", "history_of('/secret')", "kv_at(5)"):
            assert {"root", "ann"} & {author for (author,) in root.sql(f"SELECT author FROM {table}")}


def test_who_is_nobody_or_somebody_else_is_told_in_etcds_words(served: Served) -> None:
    sql = "SELECT count(*) FROM history"
    nobody = (400, {"code": "invalid_argument", "message": "etcdserver: user name is empty"})
    assert asked(served, sql) == nobody
    wrong = (401, {"code": "unauthenticated", "message": "etcdserver: invalid auth token"})
    assert asked(served, sql, "nonsense") == wrong
    with Client(served.address, user="ann", password="ann-canary") as ann:
        token = ann.auth.token()
    for text in (token, f"Bearer {token}"):
        status, answer = asked(served, sql, text)
        assert (status, answer["rows"]) == (200, [[3]])
    with Client(served.address) as stranger, pytest.raises(EtcrayError, match="user name is empty") as error:
        stranger.sql(sql)
    assert error.value.code is Code.INVALID_ARGUMENT


def test_commands_show_what_their_user_may_read(served: Served) -> None:
    assert "/ann/state" in run_command(served, "log", "--prefix", "/")
    assert "secret" not in run_command(served, "log", "--prefix", "/")
    assert "/secret" in run_command(served, "log", "--prefix", "/", user="root")
    changes = json.loads(run_command(served, "diff", "1", "--json"))
    assert [change["key"] for change in changes["changes"]] == ["/ann/before", "/ann/state"]
    assert "secret" not in run_command(served, "sql", "--format=csv", "FROM kv")


def test_exports_and_restored_values_are_those_that_he_may_read(served: Served, tmp_path: Path) -> None:
    run_command(served, "history", "export", str(tmp_path / "parquet"))
    rows = pyarrow.parquet.read_table(tmp_path / "parquet").to_pylist()
    assert {row["key"] for row in rows} == {b"/ann/before", b"/ann/state"}


def test_a_permission_counts_from_the_moment_at_which_it_changes(served: Served) -> None:
    with (
        Client(served.address, user="ann", password="ann-canary") as ann,
        Client(served.address, user="root", password="root-canary") as root,
    ):
        count = "SELECT count(*) FROM history WHERE key_text = '/other'"
        root.put("/other", "1")
        for _ in range(3):
            assert ann.sql(count).fetchall() == [(0,)]
            root.auth.grant_permission("ann", "read", "/other")
            assert ann.sql(count).fetchall() == [(1,)]
            root.auth.revoke_permission("ann", "/other")


def test_without_any_member_nobody_is_shown_what_only_some_may_read(served: Served) -> None:
    """Everybody could read the first keys once, but since the members were heard with users he may not."""
    dispatcher = served.gateway.server.dispatcher
    channels = {member: dispatcher.link(member) for member in dispatcher.members}
    with Client(served.address, user="ann", password="ann-canary") as ann:
        token = ann.auth.token()
        ann.sql("SELECT 1")
    served.gateway.call(lambda: dispatcher.set_links({}))
    try:
        for credential in ("", token):
            status, answer = asked(served, "FROM history", credential, stale=True)
            assert (status, answer["code"]) == (503, "unavailable")
            assert "your permissions cannot be checked" in str(answer["message"])
    finally:
        served.gateway.call(lambda: dispatcher.set_links(channels))


def test_queries_are_heard_of_with_their_user(served: Served) -> None:
    served.heard.clear()
    with Client(served.address, user="ann", password="ann-canary") as ann:
        ann.sql("SELECT 1")
        asked(served, "SELECT 1")
        request(served.address, "POST", "/tree?", "{}", {"authorization": ann.auth.token()})
    heard = [(one.method, one.user, one.code) for one in served.heard if one.method[1] != "e"]
    assert heard[:2] == [("/sql", "ann", Code.OK), ("/sql", "", Code.INVALID_ARGUMENT)]
    assert heard[2][:2] == ("/tree", "ann")
