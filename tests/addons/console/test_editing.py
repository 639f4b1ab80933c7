"""What the user wrote is never lost or changed: with double clicks, conflicts, and late or lost answers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from etcray import Client
from tests.addons.console.browser import Page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.long(part="console")

QUERIES = "/etcray/console/queries/"
TOP = "dialog:last-of-type"
_INTERCEPT = """(real => { window.fetch = async (address, options) => {
    if (!String(address).endsWith("kv/txn")) return real(address, options);
    window.fetch = real;
    const response = await real(address, options);
    %s;
    return response;
}; })(window.fetch)"""
LOSE_NEXT_ANSWER = _INTERCEPT % "throw new TypeError('lost')"
HOLD_NEXT_ANSWER = _INTERCEPT % "await new Promise((done) => { window.release = done; })"


@pytest.fixture
def client(cluster: ServedCluster) -> Iterator[Client]:
    with Client(cluster.address) as client:
        yield client


def edit(page: Page, client: Client, key: str, old: str, new: str) -> None:
    client.put(key, old)
    page.go(f"{page.address}#/keys?key={key}")
    page.wait_for_text(key, ".detail h2")
    page.click("button", "Edit")
    page.type(new, "dialog textarea")


def compare(page: Page) -> None:
    page.click("dialog button", "Compare")
    page.wait("!!document.querySelector('dialog .comparison')")


def wait_for_editor(page: Page, text: str) -> None:
    assert page.wait("document.querySelector('dialog[open] textarea, .editor textarea')?.value") == text


def wait_for_no_dialog(page: Page) -> None:
    page.wait("!document.querySelector('dialog')")


def test_a_double_click_does_not_overwrite_and_the_edit_can_be_merged(page: Page, client: Client) -> None:
    edit(page, client, "/twice", "old", "mine")
    compare(page)
    client.put("/twice", "theirs")
    page.click("dialog button", "Save")
    page.wait_for_text("modified concurrently")
    page.click_again("dialog button.primary")
    page.click("dialog button", "Back")
    wait_for_editor(page, "mine")
    assert page.run("document.querySelector('textarea[readonly]').value") == "theirs"
    assert client.get("/twice").text == "theirs"
    page.type("both", "dialog textarea")
    compare(page)
    page.click("dialog button", "Save")
    wait_for_no_dialog(page)
    assert client.get("/twice").text == "both"


def test_no_way_out_of_the_editor_drops_the_text_unasked(page: Page, client: Client) -> None:
    edit(page, client, "/comma", '{"a": 1}', '{"a": 2,}')
    compare(page)
    page.press("Escape")
    wait_for_editor(page, '{"a": 2,}')
    assert not page.run("dispatchEvent(new Event('beforeunload', { cancelable: true }))")
    for _ in range(2):
        page.press("Escape")
        page.wait_for_text("Discard your text?", TOP)
        page.press("Escape")
        page.wait_for_text("Edit /comma", TOP)
    wait_for_editor(page, '{"a": 2,}')
    page.click("dialog button", "Cancel")
    page.click_again("dialog button.danger")
    page.click("dialog button", "Discard")
    wait_for_no_dialog(page)
    assert page.run("dispatchEvent(new Event('beforeunload', { cancelable: true }))")
    assert client.get("/comma").version == 1


@pytest.mark.parametrize("has_conflict", [False, True])
def test_leaving_a_slow_save_shows_its_outcome(page: Page, client: Client, has_conflict: bool) -> None:
    edit(page, client, "/slow", "old", "new")
    compare(page)
    if has_conflict:
        client.put("/slow", "theirs")
    page.run(HOLD_NEXT_ANSWER)
    page.click("dialog button", "Save")
    page.click("dialog button", "Back")
    page.wait_for_text("may still take effect", "#messages")
    page.wait("!!window.release && (window.release(), true)")
    page.wait_for_text("modified concurrently" if has_conflict else "Saved.")


@pytest.mark.parametrize(("second", "version"), [("new", 2), ("old", 3)])
def test_a_lost_answer_is_no_conflict(page: Page, client: Client, second: str, version: int) -> None:
    key = f"/lost/{second}"
    edit(page, client, key, "old", "new")
    compare(page)
    page.run(LOSE_NEXT_ANSWER)
    page.click("dialog button", "Save")
    page.wait_for_text("may have been written", "dialog")
    page.click("dialog button", "Back")
    page.type(second, "dialog textarea")
    compare(page)
    page.click("dialog button", "Save")
    if second != "new":
        page.wait_for_text("your earlier save", "dialog")
        page.click("dialog button", "Save")
    wait_for_no_dialog(page)
    assert (client.get(key).text, client.get(key).version) == (second, version)
    page.wait_for_text(f"{version} versions")
    page.click("button", "Delete")
    page.run(LOSE_NEXT_ANSWER)
    page.click("dialog button", "Delete")
    page.wait_for_text("may have been deleted", "dialog")
    page.click("dialog button", "Delete")
    page.wait_for_text("Deleted.", "#messages")


def test_a_write_of_somebody_else_is_never_taken_for_ones_own(page: Page, client: Client) -> None:
    edit(page, client, "/count", "5", "6")
    compare(page)
    client.put("/count", "6")
    page.click("dialog button", "Save")
    page.wait_for_text("modified concurrently")
    page.click("dialog button", "Back")
    page.click("dialog button", "Cancel")
    page.click("dialog button", "Discard")
    wait_for_no_dialog(page)
    page.click("button", "New key")
    page.type("/count", "dialog input")
    page.type("6", "dialog textarea")
    page.type("2", "dialog input[type=number]")
    page.run(LOSE_NEXT_ANSWER)
    page.click("dialog button", "Create")
    page.wait_for_text("may have been written", "dialog")
    page.click("dialog button", "Create")
    page.wait_for_text("already exists", "dialog")
    assert (client.get("/count").version, client.get("/count").lease) == (2, 0)
    wait_for(lambda: not client.leases())


def test_a_key_is_created_as_typed_and_a_refusal_leaves_no_lease(page: Page, client: Client) -> None:
    client.put("/taken", "")
    page.click("button", "New key")
    page.type("/taken", "dialog input")
    page.type("600", "dialog input[type=number]")
    page.click("dialog button", "Create")
    page.wait_for_text("already exists", "dialog")
    assert not page.run("fetch('v3/lease/leases', { method: 'POST', body: '{}' }).then(r => r.json())").get(
        "leases"
    )
    page.type("base64:abcd", "dialog input")
    page.run(LOSE_NEXT_ANSWER)
    page.click("dialog button", "Create")
    page.wait_for_text("may have been written", "dialog")
    assert client.get("base64:abcd").lease
    page.click("dialog button", "Create")
    page.wait_for_text("base64:abcd", ".detail h2")


def test_enter_starts_a_line_unless_a_completion_was_chosen(page: Page) -> None:
    page.go(f"{page.address}#/sql")
    page.wait_for_text("history_of(key)")
    page.click("textarea")
    query = "SELECT key\nFROM history\nWHERE version > 1 AND value_t"
    page.type_keys(query)
    page.wait_for_text("value_text", ".completion")
    wait_for_editor(page, query)
    for key in ("ArrowDown", "ArrowUp", "Enter"):
        page.press(key)
    wait_for_editor(page, f"{query}ext")
    page.type_keys(" IN ")
    page.press("Control+ ")
    page.type_keys("history\nx")
    wait_for_editor(page, f"{query}ext IN history\nx")


def test_a_query_is_saved_again_and_its_draft_is_kept(page: Page, client: Client) -> None:
    page.go(f"{page.address}#/sql")
    for query in ("SELECT 1", "SELECT 2"):
        page.type(query, ".editor textarea")
        page.click("button", "Save")
        page.type("again", "dialog input")
        page.click("dialog button", "Save")
        wait_for_no_dialog(page)
        assert client.get(f"{QUERIES}again").text == query
    page.type("SELECT 3", ".editor textarea")
    page.click("nav a", "Keys")
    page.wait_for_text("New key")
    page.click("nav a", "SQL")
    wait_for_editor(page, "SELECT 3")
    page.run("window.isOld = true; location.reload()")
    page.wait("!window.isOld")
    page.click(".saved button", "again")
    page.click("dialog button", "Back")
    wait_for_editor(page, "SELECT 3")
    client.put(f"{QUERIES}again", "SELECT 'theirs'")
    page.click("button", "Save")
    page.click("dialog button", "Save")
    page.wait_for_text("SELECT 'theirs'", "dialog")
    page.click("dialog button", "Save")
    wait_for(lambda: client.get(f"{QUERIES}again").text == "SELECT 3")


def test_an_action_right_after_a_save_has_the_new_value(page: Page, client: Client) -> None:
    page.run("void (window.WebSocket = class { close() {} })")  # no watch reports the write
    edit(page, client, "/again", "old", "new")
    compare(page)
    page.click("dialog button", "Save")
    page.click("button", "Edit")
    wait_for_editor(page, "new")
    page.click("dialog button", "Cancel")
    page.click("button", "Delete")
    page.click("dialog button", "Delete")
    page.wait_for_text("There is no such key now")


def test_a_json_scalar_is_broken_only_after_a_warning(page: Page, client: Client) -> None:
    for key, old, new, is_broken in (
        ("/flag", "true", "False", True),
        ("/name", '"a"', "b", True),
        ("/number", "1", "null", False),
    ):
        edit(page, client, key, old, new)
        compare(page)
        assert ("not valid JSON" in page.text("dialog")) == is_broken
        page.click("dialog button", "Save anyway" if is_broken else "Save")
        wait_for_no_dialog(page)


def test_a_completion_is_undone(page: Page) -> None:
    page.go(f"{page.address}#/sql")
    page.type("SELECT value_t", "textarea")
    page.wait_for_text("value_text", ".completion")
    page.press("Tab")
    wait_for_editor(page, "SELECT value_text")
    page.press("Control+z")
    wait_for_editor(page, "SELECT value_t")
