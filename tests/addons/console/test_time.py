"""Time: the tree as it was, the versions of a key, and what changed between two moments."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest

from etcray import Client
from etcray.protocol.erasing import EraseRequest
from etcray_storage.lineage import NO_TIME_MS, Lineage
from etcray_storage.protocol import deadlines
from tests.addons.console.browser import Page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.history.test_log_arguments import reveals, secret
from tests.storage.kubernetes.scenario import recorded

pytestmark = pytest.mark.long(part="console")


@pytest.fixture(scope="module")
def revisions(cluster: ServedCluster) -> Iterator[list[int]]:
    """Of three writes to one key, each with another key beside it."""
    with Client(cluster.address) as client:
        made = []
        for state in ("queued", "running", "done"):
            made.append(client.put("/jobs/17/state", f'{{"state": "{state}"}}').revision)
            client.put(f"/log/{state}", "x")
        client.put(b"/jobs/\xff/raw", b"\xff")
        yield made


def rows_of(page: Page) -> list[str]:
    """The changes, without their times and revisions."""
    texts = page.run(
        "[...document.querySelectorAll('.changes tbody:not([hidden])')].map((it) => it.innerText)"
    )
    return [re.sub(r"^[\d: -]+| revision \d+", "", " ".join(text.split())) for text in texts]


def test_the_tree_is_shown_as_it_was(page: Page, revisions: list[int]) -> None:
    page.go(f"{page.address}#/time?prefix=/log/&at={revisions[1] + 1}")
    page.wait_for_text("log/", ".tree")
    page.click("[role=treeitem]", "log/")
    page.wait_for_text("running", ".tree")
    assert "done" not in page.text(".tree")
    page.type(str(revisions[0] + 1), ".moment.at input[type=number]")
    page.press("Enter")
    page.wait("!document.querySelector('.tree').innerText.includes('running')")
    assert "queued" in page.text(".tree")
    page.click("button", "Now")
    page.wait_for_text("done", ".tree")


@pytest.mark.parametrize(("kind", "begun"), [("number", "3"), ("datetime-local", "2020-01-02T03:04:05")])
def test_writes_do_not_reset_a_field_that_is_being_edited(
    page: Page, cluster: ServedCluster, revisions: list[int], kind: str, begun: str
) -> None:
    field = f"document.querySelector('.moment.at input[type={kind}]')"
    page.go(f"{page.address}#/time")
    page.wait_for_text("log/", ".tree")
    page.wait("document.querySelector('.moment.at input[type=datetime-local]').value")
    page.run(f"{field}.focus(); {field}.value = '{begun}'")
    with Client(cluster.address) as client:
        for key in (f"/{kind}/first", f"/{kind}/second"):
            revision = client.put(key, "x").revision
            page.wait_for_text(key, ".detail")
    assert page.run(f"{field}.value") == begun
    page.run(f"{field}.dispatchEvent(new Event('blur')); {field}.blur()")
    page.wait(f"{field}.value !== '{begun}'")
    assert page.run("document.querySelector('.moment.at input[type=number]').value") == str(revision)


def test_two_versions_are_compared_and_one_is_restored(
    page: Page, cluster: ServedCluster, revisions: list[int]
) -> None:
    page.go(f"{page.address}#/time?key=/jobs/17/state")
    page.wait_for_text("done", ".difference .new")
    assert "running" in page.text(".difference .old")
    page.click(f"input[name=old][aria-label^='revision {revisions[0]} ']")
    page.wait_for_text("queued", ".difference .old")
    page.run("[...document.querySelectorAll('.versions button')].at(-1).click()")
    page.wait_for_text("queued", "dialog .difference .new")
    page.click("dialog button", "Save")
    page.wait_for_text("version 4", ".versions")
    with Client(cluster.address) as client:
        assert client.get("/jobs/17/state").text == '{"state": "queued"}'


def test_what_changed_between_two_moments(page: Page, revisions: list[int]) -> None:
    page.go(f"{page.address}#/time?since={revisions[1]}&at={revisions[2]}")
    page.wait_for_text("2 changes, oldest first")
    assert rows_of(page) == [
        'created /log/running "x"',
        'changed /jobs/17/state state: "running" → "done"',
    ]


def test_binary_keys_are_in_the_tree(page: Page, revisions: list[int]) -> None:
    page.go(f"{page.address}#/time?prefix=/jobs/")
    page.click("[role=treeitem]", "jobs/")
    page.click("[role=treeitem]", "\\xff/")
    page.wait_for_text("raw", ".tree")


def test_changes_of_long_values_show_the_changed_paths(page: Page, cluster: ServedCluster) -> None:
    key = "/registry/deployments/shop/web"
    with Client(cluster.address) as client:
        values = [one.value for one in recorded() if one.key == key]
        first, second = (client.put(key, value).revision for value in values[:2])
    page.go(f"{page.address}#/time?since={first}&at={second}")
    page.wait_for_text("1 change,")
    assert rows_of(page) == ["changed Deployment shop/web kubectl spec.replicas: 2 → 5"]
    page.click(".changes a")
    page.wait_for_text("replicas: 5", ".difference")
    assert "version 2 by kubectl spec.replicas: 2 → 5" in " ".join(page.text(".versions").split())
    page.click("a", "See it as it is now")
    page.wait_for_text("tier: frontend", "pre.value")


def test_a_scale_is_one_row_but_a_further_delete_is_not_hidden(page: Page, cluster: ServedCluster) -> None:
    def put(kind: str, name: str, owner: str, replicas: int, manager: str = "kube-controller-manager") -> int:
        metadata = {"name": name, "uid": name, "ownerReferences": [{"uid": owner, "controller": True}]}
        metadata["managedFields"] = [{"manager": manager, "time": str(replicas)}]
        value = {"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": {"replicas": replicas}}
        return client.put(f"/folded/{name}", json.dumps(value)).revision

    with Client(cluster.address) as client:
        put("Deployment", "web", "", 3, "helm")
        put("ReplicaSet", "web-1", "web", 3)
        since = max(put("Pod", name, "web-1", 0) for name in "abc")
        put("Deployment", "web", "", 1, "kubectl")
        put("ReplicaSet", "web-1", "web", 1)
        for name in "abc":
            client.delete(f"/folded/{name}")
        put("Pod", "d", "web-1", 0)
    page.go(f"{page.address}#/time?since={since}")
    page.wait_for_text("6 changes,")
    assert rows_of(page) == [
        (
            "changed Deployment web kubectl spec.replicas: 3 → 1 "
            "followed by 1 ReplicaSet change, 2 Pod deletions"
        ),
        "deleted Pod c unknown followed by 1 Pod creation",
    ]
    page.click("button.fold")
    assert rows_of(page)[2:4] == ["deleted Pod a unknown", "deleted Pod b unknown"]


def test_a_secret_is_masked_until_it_is_asked_for(page: Page, cluster: ServedCluster) -> None:
    key = "/registry/secrets/shop/db"
    with Client(cluster.address) as client:
        since = client.put(key, secret({"password": "hunter1"}, is_protobuf=False)).revision
        client.put(key, secret({"password": "hunter2"}, is_protobuf=True))
    for view, place, text in (
        (f"keys?key={key}", "pre.value", "password"),
        ("keys?search=password", "main", "Found: 1"),
        (f"time?since={since}", ".changes", "data.password: *** (before) → *** (after)"),
        (f"time?key={key}&secrets=1", ".difference", "*** (after)"),
    ):
        page.go(f"{page.address}#/{view}")
        page.wait_for_text(text, place)
        assert not reveals(page.text("body")), view
    page.click(".past-value summary")
    page.wait_for_text("password", ".past-value pre")
    assert not reveals(page.text("body"))
    assert page.run("[...document.querySelectorAll('.past-value button')].map((b) => b.innerText)") == [
        "Masked"
    ]
    page.click("input[name=secrets]")
    page.wait_for_text("aHVudGVyMg==", ".difference")


def test_a_secret_that_is_unreadable_or_replaced_is_masked_too(page: Page, cluster: ServedCluster) -> None:
    unreadable, replaced = "/registry/secrets/shop/raw", "/replaced/db"
    with Client(cluster.address) as client:
        since = client.put(unreadable, b"\xd9hunter1").revision
        client.put(unreadable, "token: hunter2")
        client.put(replaced, secret({"password": "hunter2"}, is_protobuf=False))
        client.put(replaced, "text")
    for view, place, text in (
        (f"keys?key={unreadable}", "main", "Hex"),
        ("keys?search=token:", "main", "Found: 1"),
        (f"time?since={since}", ".changes", replaced),
        (f"time?key={unreadable}", ".comparison", "The whole value"),
        (f"time?key={replaced}", ".difference", "password"),
    ):
        page.go(f"{page.address}#/{view}")
        page.wait_for_text(text, place)
        assert not reveals(page.text("body")), view
        assert "--show-secrets" not in page.text("body"), view
    page.click("input[name=secrets]")
    page.wait_for_text("aHVudGVyMg==", ".difference")
    page.go(f"{page.address}#/time?key={unreadable}&secrets=1")
    page.wait_for_text("hunter2", ".difference")


@pytest.mark.parametrize("had_ttl", [False, True])
def test_a_version_is_restored_with_its_own_deadline(
    page: Page, cluster: ServedCluster, had_ttl: bool
) -> None:
    key = f"/deadline/{had_ttl}"
    with Client(cluster.address) as client:
        client.put(key, "good", lease=deadlines.of_ttl(900_000) if had_ttl else 0)
        past = client.get(key)
        client.put(key, "bad", lease=deadlines.of_ttl(600_000))
        page.go(f"{page.address}#/time?key={key}")
        page.wait_for_text("bad", ".difference .new")
        page.run("[...document.querySelectorAll('.versions button')].at(-1).click()")
        page.click("dialog button", "Save")
        page.wait_for_text("version 3", ".versions")
        assert (client.get(key).value, client.get(key).lease) == (b"good", past.lease)


def test_an_erased_value_is_neither_compared_nor_restored(page: Page, cluster: ServedCluster) -> None:
    with Client(cluster.address) as client:
        first, second = (client.put("/erased", value).revision for value in ("secret", "new"))
        client.sql("SELECT 1")
    cluster.server.sql.channel._service.erase(EraseRequest(key=b"/erased"))
    page.go(f"{page.address}#/time?since={first}&at={second}")
    page.wait_for_text("the previous value is dropped, redacted, erased", ".changes")
    page.go(f"{page.address}#/time?key=/erased")
    page.wait_for_text(f"the value at revision {first} was erased")
    assert page.text(".versions").count("Restore") == 1
    assert "secret" not in page.text("body")


def test_a_time_whose_state_is_unknown_has_a_warning(
    page: Page, cluster: ServedCluster, revisions: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    ancestors = Lineage().restored(1, -NO_TIME_MS, 1_500_000_000_000)  # a snapshot, restored in 2017
    monkeypatch.setattr(cluster.server.sql.channel._service._opened.store, "ancestors", ancestors)
    clock, number = (
        f"document.querySelector('.moment.at input[type={kind}]')" for kind in ("datetime-local", "number")
    )
    page.go(f"{page.address}#/time?at={revisions[1]}")
    page.wait(f"{clock}?.value")
    page.run(f"{clock}.value = '2010-01-02T03:04:05'; {clock}.dispatchEvent(new Event('change'))")
    page.wait_for_text("come from a snapshot", ".list")
    page.wait_for_text("gap: ", ".changes")
    page.run(f"{clock}.value = '2020-01-02T03:04:05'; {clock}.dispatchEvent(new Event('change'))")
    page.wait("!document.querySelector('.list').innerText.includes('snapshot')")
    assert page.run(f"{number}.value") == "1"
