"""How many watchers there are below each prefix, and who is told; and what `etcray top` makes of it."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from contextlib import ExitStack

import pytest

from etcray.cli.cluster.top import Row, lines_of
from etcray.client import Client
from tests.gateway.serving import ServingGateway


def test_watchers_are_counted_by_prefix(gateway: ServingGateway) -> None:
    with Client(gateway.address) as client, ExitStack() as watches:
        for key, prefix in (
            ("/jobs/1", False),
            ("/jobs/", True),
            ("/a/b/c", False),
            ("plain", False),
            ("", True),
        ):
            watches.enter_context(client.watch(key, prefix=prefix))
        watches.enter_context(client.watch(b"\xff", b"\xff\x01"))
        watches.enter_context(client.watch("/jobs/1"))
        assert client.watchers() == {"/jobs/": 3, "/a/": 1, "plain": 1, "": 1, None: 1}
        assert client.watchers(2) == {"/jobs/": 3, "/a/b/": 1, "plain": 1, "": 1, None: 1}
    with Client(gateway.address) as client:
        assert client.watchers() == {}


@pytest.mark.parametrize("query", ["depth=0", "depth=99", "depth=x"])
def test_a_depth_that_makes_no_sense(gateway: ServingGateway, query: str) -> None:
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(f"http://{gateway.address}/watchers?{query}", timeout=10)
    assert (refused.value.code, json.load(refused.value)["message"]) == (400, "depth must be from 1 to 16")


def test_who_may_not_read_all_keys_is_not_told() -> None:
    with ServingGateway() as serving, Client(serving.address) as admin:
        admin.auth.add_user("root", "r")
        admin.auth.grant_role("root", "root")
        admin.auth.add_user("ann", "a")
        admin.auth.enable()
        with pytest.raises(Exception, match="user name is empty"):
            admin.watchers()
        ann = Client(serving.address, user="ann", password="a")
        with ann, pytest.raises(Exception, match="permission denied"):
            ann.watchers()
        with Client(serving.address, user="root", password="r") as root:
            assert root.watchers() == {}


def test_the_table() -> None:
    rows = [Row("/jobs/", 12.5, 2048.0, 3, 10, 5 * 1024 * 1024, 99), Row("", watchers=1), Row(None, keys=1)]
    assert lines_of(rows) == [
        "prefix      writes/s  bytes/s  watchers  keys     size  writes",
        "/jobs/          12.5  2.0 KiB         3    10  5.0 MiB      99",
        "(all keys)       0.0      0 B         1     0      0 B       0",
        "(no text)        0.0      0 B         0     1      0 B       0",
    ]


def test_a_long_key_leaves_the_table_readable() -> None:
    title, row = lines_of([Row("k" * 100_000, writes=7)])
    assert len(title) == len(row) < 140
    assert row.startswith("k" * 79 + "…  ")
