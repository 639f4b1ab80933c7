"""What `etcray log` takes its argument for, and what it keeps off the screen."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from random import Random

import pytest
from typer.testing import CliRunner

from etcray import Client
from etcray.cli.history import change_log, follow, pages
from etcray.cli.main import app
from etcray.client.errors import SqlError
from etcray_storage.errors import Code
from etcray_storage.kubernetes.digest import LAST_APPLIED
from tests.addons.console.served import served_console
from tests.history.test_change_log import settings, stored, web
from tests.storage.kubernetes import samples
from tests.storage.kubernetes.samples import field

pytestmark = pytest.mark.slow

LARGER = pytest.mark.long(part="larger")


def put(client, change):
    ((key, value),) = change.items()
    return client.put(key, value).revision


def secret(entries, *, is_protobuf):
    """The Secret `db` as `kubectl apply` leaves it, with a copy of its values in an annotation."""
    data = {name: b64encode(value.encode()).decode() for name, value in entries.items()}
    if not is_protobuf:
        metadata = {"name": "db", "uid": "1", "annotations": {LAST_APPLIED: json.dumps(data)}}
        return json.dumps({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}).encode()
    applied = field(1, LAST_APPLIED.encode()) + field(2, json.dumps(data).encode())
    items = (field(2, field(1, name.encode()) + field(2, value.encode())) for name, value in entries.items())
    return samples.stored(
        "v1", "Secret", field(1, field(1, b"db") + field(5, b"1") + field(12, applied)) + b"".join(items)
    )


def reveals(text):
    """All values of the tests' Secrets begin with the same word."""
    return "hunter" in text or b64encode(b"hunter").decode() in text


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with served_console(tmp_path_factory.mktemp("log")) as cluster:
        yield cluster.address


@pytest.fixture(scope="module")
def client(address):
    with Client(address, timeout=60) as client:
        for change in (
            web("helm", 0, 2),
            {"/a/1": "x"},
            {"/a/10": "x"},
            stored("Deployment", "db", "helm", 1),
        ):
            put(client, change)
        yield client


@pytest.fixture
def pauses(monkeypatch):
    """What happens in each pause of --follow. When nothing is left, the command ends."""
    steps, feed = [], Client.changes

    def pause(_):
        if not steps:
            raise SystemExit(0)
        steps.pop(0)()

    monkeypatch.setattr(follow, "sleep", pause)
    monkeypatch.setattr(Client, "changes", lambda *given, since: feed(*given, since=since, follow=False))
    return steps


@pytest.fixture
def run(address, client, pauses):
    return lambda line: CliRunner().invoke(
        app, [*line.split(), f"--endpoints={address}"], catch_exceptions=False
    )


def revisions_in(result):
    return sorted(map(int, re.findall(r"^ +(\d+)  \d{4}-", result.stdout, re.MULTILINE)))


@pytest.mark.parametrize(
    ("argument", "revisions"),
    [
        ("deploy/web", [2]),
        pytest.param("deployments", [2, 5], marks=LARGER),
        ("--kind deploy --manager helm", [2, 5]),
        ("/a/10", [4]),
        ("/a/", [3, 4]),
        pytest.param("/a/1 --prefix", [3, 4], marks=LARGER),
        ("web", []),
        pytest.param("/b", [], marks=LARGER),
    ],
)
def test_an_argument_means_the_same_in_every_form(run, argument, revisions):
    for options in ("", "--follow", "--since=1"):
        result = run(f"log {argument} {options}")
        assert revisions_in(result) == revisions, options
        assert ("the history has no key" in result.stderr) == (not revisions), options


def test_a_key_stands_for_itself_except_in_a_change_feed(run):
    for options in ("", "--since=1", "--follow --show=all"):
        assert revisions_in(run(f"log /a/1 {options}")) == [3], options


def test_a_change_feed_has_all_keys_that_begin_with_its_argument(run, client):
    rng = Random(1)
    keys = ["feed" + "".join(rng.choices("1/", k=rng.randrange(3))) for _ in range(12)]
    written = {client.put(key, "x").revision: key for key in ["feed", *keys]}
    for argument in ("fee", "feed", *rng.sample(keys, 2)):
        expected = [revision for revision, key in written.items() if key.startswith(argument)]
        assert revisions_in(run(f"log -f {argument}")) == expected, argument
    assert revisions_in(run("log -f feed -n 3")) == list(written)[-3:]


def test_a_missing_key_is_not_taken_for_a_prefix_in_silence(run):
    assert "'/a' is no key" in json.loads(run("log /a --json").stdout)["warnings"][0]
    assert not run("log /a/").stderr


def test_the_size_of_the_pages_does_not_change_the_output(run, client, monkeypatch):
    rng = Random(1)
    revisions = [client.put(f"/paged/{rng.randrange(5)}", "x" * rng.randrange(30)).revision for _ in range(9)]
    client.delete("/paged/", prefix=True)
    lines = ["log /paged/", "log /paged/ -n 2", "log /paged/1 --json", f"diff {revisions[2]} {revisions[-1]}"]
    whole = [run(line).stdout for line in lines]
    assert all(whole)
    assert len(whole[1].splitlines()) == 2
    monkeypatch.setattr(pages, "PAGE_BYTES_MAX", 40)
    assert [run(line).stdout for line in lines] == whole


def test_a_followed_object_shows_each_change_once_despite_a_failed_query(run, client, pauses, monkeypatch):
    written, search = [put(client, settings("helm", 0, 1))], change_log.search

    def fail_once(*_):
        monkeypatch.setattr(change_log, "search", search)
        raise SqlError(Code.RESOURCE_EXHAUSTED, "busy", "busy")

    pauses += [
        lambda: written.extend(put(client, settings("helm", size, size)) for size in (2, 3)),
        lambda: monkeypatch.setattr(change_log, "search", fail_once),
        lambda: put(client, stored("ConfigMap", "other", "helm", 0)),
        lambda: written.append(put(client, settings("helm", 4, 4))),
    ]
    lines = run("log -f cm/settings -n 1 --json").stdout.splitlines()
    assert [json.loads(line)["mod_revision"] for line in lines] == written


@pytest.mark.parametrize(
    "command",
    [
        "log secret/db",
        "log {key} --values",
        "diff {first} {last}",
        *(
            pytest.param(command, marks=LARGER)
            for command in (
                "log secret/db --values",
                "log {key}",
                "log -f {key}",
                "log -f {key} --values",
                "diff 1 {last}",
            )
        ),
    ],
)
def test_a_secret_is_masked_on_screen_unless_it_is_asked_for(run, client, command):
    rng, key, revisions = Random(1), "/registry/secrets/shop/db", []
    for count in (2, 3, 0, 1, 3, 3):
        entries = {
            name: f"hunter{rng.randrange(99)}" for name in rng.sample(["tls.key", "user", "type"], count)
        }
        revisions.append(client.put(key, secret(entries, is_protobuf=len(revisions) % 2)).revision)
    client.delete(key)
    line = command.format(key=key, first=revisions[0], last=revisions[-1])
    output = run(line).output
    assert "***" in output
    assert not reveals(output)
    assert reveals(run(f"{line} --show-secrets").stdout)
    assert reveals(run(f"{line} --json").stdout)
