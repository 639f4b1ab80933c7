"""The Keys tab: finding, viewing and editing keys."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from etcray import Client
from etcray.client import Put
from etcray_storage.protocol import deadlines
from tests.addons.console.browser import Page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture
def client(cluster: ServedCluster) -> Iterator[Client]:
    with Client(cluster.address) as client:
        yield client


def test_a_selected_key_is_updated_live(page: Page, client: Client) -> None:
    client.put("/jobs/17/state", '{"state": "<b>queued</b>", "id": 12345678901234567890}')
    client.put("/jobs/18/state", "x")
    page.reload()
    for name in ("17/", "state"):
        page.click("[role=treeitem]", name)
    page.wait_for_text('"state": "<b>queued</b>",\n  "id": 12345678901234567890', "pre")
    client.put("/jobs/17/state", "running")
    page.wait_for_text("running", "pre")
    client.put("/jobs/19/state", "x")
    page.wait_for_text("19/", ".tree")


def test_a_key_behind_many_others_is_found_in_the_tree(page: Page, client: Client) -> None:
    for start in range(0, 300, 100):
        client.txn().then(*(Put(f"/many/{number:03}", "x") for number in range(start, start + 100))).commit()
    page.go(f"{page.address}#/keys?key=/many/280")
    page.wait("document.querySelector('.tree [aria-selected=true]')?.innerText.includes('280')")


REVEAL_BESIDE_REFRESHES = """(async () => {
  const { Tree } = await import(new URL("shared/tree.js", document.querySelector("script[src]").src));
  const missed = [];
  for (let seed = 1; seed <= 40; seed++) {
    let [state, names] = [seed * 7919, []];
    const pause = () => new Promise((go) => setTimeout(go, (state = (state * 48271) % 2147483647) % 8));
    const load = async (prefix, start, limit) => {
      const rest = names.filter((name) => name >= atob(start));
      await pause();
      const children = rest.slice(0, limit).map((name) => ({ name: btoa(name), keys: 1, size: 1 }));
      return { revision: 1, keys: rest.length, children, next: btoa(rest[limit] ?? "") };
    };
    const tree = new Tree(load, () => {}, "Keys");
    tree.element.style.cssText = "position: fixed; top: 0; height: 300px; width: 300px";
    document.body.append(tree.element);
    await tree.start();
    names = Array.from({ length: 300 }, (_, number) => `k${100 + number}`);
    const refreshes = Array.from({ length: seed % 4 }, () => pause().then(() => tree.refresh()));
    await Promise.all([pause().then(() => tree.reveal(btoa("k380"))), ...refreshes]);
    if (!tree.element.querySelector("[aria-selected=true]")) missed.push(seed);
    tree.element.remove();
  }
  return missed;
})()"""


def test_a_key_that_is_newer_than_the_tree_is_found_beside_refreshes(page: Page) -> None:
    assert page.run(REVEAL_BESIDE_REFRESHES) == []


def test_the_tree_is_used_without_a_mouse(page: Page, client: Client) -> None:
    client.put("/keyboard/a/b", "found")
    page.wait_for_text("/", ".tree")
    page.run("document.querySelector('.tree').focus()")
    for key in ("End", "Home", "ArrowRight"):
        page.press(key)
    page.wait_for_text("keyboard/", ".tree")
    page.run("document.querySelector('.tree').focus()")
    while "keyboard" not in page.text(".tree .active"):
        page.press("ArrowDown")
    page.press("ArrowRight")
    page.wait_for_text("keyboard/a/", ".tree")
    page.wait(r"/\sb\s/.test(document.querySelector('.tree').innerText)")  # its child has been loaded
    page.press("ArrowDown")
    page.press("Enter")
    page.wait_for_text("found", "pre")


def test_an_edit_is_compared_and_never_overwrites_another_one(page: Page, client: Client) -> None:
    client.put("/edited", "one\ntwo")
    page.go(f"{page.address}#/keys?key=/edited")
    page.click("button", "Edit")
    page.type("one\nthree", "dialog textarea")
    page.click("dialog button", "Compare")
    page.wait_for_text("three", ".difference .new")
    assert page.text(".difference .old") == "two"
    client.put("/edited", "one\nfour")
    page.click("dialog button", "Save")
    page.wait_for_text("The key was modified concurrently")
    assert page.text(".difference .old") == "four"
    assert client.get("/edited").text == "one\nfour"
    page.click("dialog button", "Save")
    page.wait_for_text("three", "pre.value")
    assert client.get("/edited").text == "one\nthree"


def test_an_edit_changes_nothing_else(page: Page, client: Client) -> None:
    """Text areas normalise line endings, and binary values of any size are edited as hex."""
    binary = bytes(range(256)) * 1000
    cases = {
        "/windows": (b"a: 1\r\nb: 2\r\n", ("1", "3"), b"a: 3\r\nb: 2\r\n"),
        "/mixed": (b"a\r\nb\n", ("61", "63"), b"c\r\nb\n"),
        "/binary": (binary, ("00 01 02", "ff 01 02"), b"\xff" + binary[1:]),
    }
    for key, (before, (old, new), after) in cases.items():
        client.put(key, before)
        page.go(f"{page.address}#/keys?key={key}")
        page.wait_for_text(key, ".detail h2")
        page.click("button", "Edit")
        page.wait("!!document.querySelector('dialog textarea')")
        replaced = f"one.value = one.value.replace('{old}', '{new}')"
        page.run(f"(one => {{ {replaced}; }})(document.querySelector('textarea'))")
        page.click("dialog button", "Compare")
        page.click("dialog button", "Save")
        page.wait("!document.querySelector('dialog')")
        assert client.get(key).value == after


def test_long_key_names_do_not_push_other_elements_out_of_view(page: Page, client: Client) -> None:
    client.put("/long/" + "n" * 2000, "x")
    for address in ("#/keys?prefix=/long/", "#/time?prefix=/long/"):
        page.go(page.address + address)
        page.wait_for_text("nnn", ".detail table")
        assert page.run("(one => one.scrollWidth - one.clientWidth)(document.querySelector('.detail'))") == 0


def test_a_long_value_is_shown_from_its_beginning(page: Page, client: Client) -> None:
    client.put("/long-value", "x" * 200_000 + "end")
    page.go(f"{page.address}#/keys?key=/long-value")
    page.wait_for_text("Show all 200,003 characters")
    assert page.run("document.querySelector('pre.value').textContent.length") == 100_000
    page.click("button", "Show all")
    assert page.run("document.querySelector('pre.value').textContent.endsWith('xend')")


def test_a_key_is_made_with_a_lease_and_deleted(page: Page, client: Client) -> None:
    page.click("button", "New key")
    page.type("/locks/nightly", "dialog input")
    page.type("ann", "dialog textarea")
    page.type("600", "dialog input[type=number]")
    page.click("dialog button", "Create")
    page.wait_for_text("left of 10 min")
    assert client.get("/locks/nightly").lease
    page.click("button", "Leases")
    page.click("td a", "/locks/nightly")
    page.click("button", "Delete")
    page.click("dialog button", "Delete")
    page.wait_for_text("There is no such key now")


def test_an_entry_shows_its_deadline_and_keeps_it_when_it_is_edited(page: Page, client: Client) -> None:
    client.put("/cache/entry", "old", lease=deadlines.of_ttl(600_000))
    deadline = client.get("/cache/entry").lease
    page.go(f"{page.address}#/keys?key=/cache/entry")
    page.wait_for_text(" left", ".facts")
    assert "Expires" in page.text(".facts")
    assert "left of" not in page.text(".facts")
    page.click("button", "Edit")
    page.type("new", "dialog textarea")
    page.click("dialog button", "Compare")
    page.click("dialog button", "Save")
    page.wait_for_text("2 versions")
    assert client.get("/cache/entry").lease == deadline


def test_search_finds_names_and_values(page: Page, client: Client) -> None:
    client.put("/needle", "x")
    client.put("/hay", "a value with a Needle, and markup: <i>")
    page.type("needle", "input[type=search]")
    page.press("Enter")
    page.wait_for_text("Found: 2")
    assert "markup: <i>" in page.text(".found")


def test_etcrays_own_keys_are_shown_only_when_asked_for(page: Page, client: Client) -> None:
    client.dict("/settings/")["turnip"] = 1
    client.counter("turnip").add()
    page.go(f"{page.address}#/keys?search=turnip")
    page.wait_for_text("Found: 1. Not shown: matches in etcray's own keys")
    page.go(f"{page.address}#/keys?search=/etcray/counters/turnip")
    page.wait_for_text("/etcray/counters/turnip/value", ".found")
    page.go(f"{page.address}#/time")
    page.wait_for_text("/etcray/ (1 hidden)", ".categories")
    assert "etcray/" not in page.text(".entries")
    page.click("input[name=etcray]")
    page.wait_for_text("/etcray/counters/turnip/value", ".entries")
    assert ".etcray/" not in page.text(".entries")


def test_a_hidden_tab_has_no_watches(page: Page, client: Client, cluster: ServedCluster) -> None:
    client.put("/hidden", "one")
    page.go(f"{page.address}#/keys?key=/hidden")
    page.wait_for_text("one", "pre.value")
    wait_for(lambda: cluster.server.counters().watchers >= 2)
    look = "Object.defineProperty(document, 'hidden', {{ value: {}, configurable: true }});"
    tell = "document.dispatchEvent(new Event('visibilitychange'))"
    page.run(look.format("true") + tell)
    wait_for(lambda: cluster.server.counters().watchers == 0)
    client.put("/hidden", "two")
    page.run(look.format("false") + tell)
    page.wait_for_text("two", "pre.value")


def test_broken_json_is_saved_only_after_a_warning(page: Page, client: Client) -> None:
    client.put("/json", '{"a": 1}')
    page.go(f"{page.address}#/keys?key=/json")
    for text, is_broken in (('{"a": 2}', False), ('{"a": 3,}', True)):
        before = client.get("/json").text
        page.wait_for_text(before[1:-1], "pre.value")
        page.click("button", "Edit")
        page.type(text, "dialog textarea")
        page.click("dialog button", "Compare")
        page.wait_for_text(text, "dialog .difference")
        assert ("not valid JSON" in page.text("dialog")) == is_broken
        assert client.get("/json").text == before
        page.click("dialog button", "Save anyway" if is_broken else "Save")
        page.wait("!document.querySelector('dialog')")
        assert client.get("/json").text == text
    page.click("button", "New key")
    page.type("/new-json", "dialog input")
    page.type('{"a": ', "dialog textarea")
    page.click("dialog button", "Create")
    page.wait_for_text("not valid JSON")
    assert client.get("/new-json") is None
    page.click("dialog button", "Create anyway")
    page.wait("!document.querySelector('dialog')")
    assert client.get("/new-json").text == '{"a": '
