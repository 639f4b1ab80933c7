"""`etcray compact`, and the command that an erasure prints."""

import json
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from etcray.cli.history.erase import compact_command
from etcray.cli.main import app
from etcray.client import CompactedError, InvalidRequestError
from tests.client.objects.conftest import gateway, local, local_server

__all__ = ["gateway", "local", "local_server"]


def test_it_compacts_at_a_revision_or_at_the_newest(local):
    def compact(*words):
        return CliRunner().invoke(app, ["compact", "--endpoints", local.endpoints[0], *map(str, words)])

    def is_readable(revision):
        try:
            return bool(local.get("/a", revision=revision))
        except CompactedError:
            return False

    first, second, newest = revisions = [local.put("/a", value).revision for value in "123"]
    assert [compact(bad).exit_code for bad in (0, "x", 2**63)] == [2, 2, 2]
    assert isinstance(compact(newest + 1).exception, InvalidRequestError)
    assert compact(second).stdout == f"compacted revision {second}\n"
    assert list(map(is_readable, revisions)) == [False, True, True]
    again = compact(first)
    assert (again.exit_code, again.stdout) == (0, f"revision {first} is already compacted\n")
    for _ in range(2):
        assert json.loads(compact("--json").stdout) == {"compact_revision": newest}
    assert list(map(is_readable, revisions)) == [False, False, True]


@pytest.mark.parametrize("variable", ["ETCRAY_ENDPOINTS", "ETCDCTL_ENDPOINTS"])
def test_an_erasure_prints_a_command_for_its_own_cluster(monkeypatch, variable):
    status = SimpleNamespace(endpoints=("a:1", "b:2"), client_tls=None)
    monkeypatch.delenv("ETCRAY_ENDPOINTS", raising=False)
    monkeypatch.setenv(variable, "b:2")
    assert compact_command(status) == "etcray compact --endpoints=a:1,b:2"
    monkeypatch.setenv(variable, "c:3")
    assert compact_command(status) == "etcray compact --endpoints=a:1,b:2"
